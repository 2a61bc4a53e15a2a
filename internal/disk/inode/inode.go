// Package inode reads and writes the holes, extended attributes, modes and times of Linux files.
package inode

// An Extent is a range of a file that has data, in bytes.
type Extent struct{ Offset, Length int64 }

// MaxExtents limits the extents of a file, so that they fit into the header of a tar entry.
const MaxExtents = 1 << 14
