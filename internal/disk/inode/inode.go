// Package inode reads and writes the holes, extended attributes, modes and times of Linux files.
package inode

import "os"

// An Extent is a range of a file that has data, in bytes.
type Extent struct{ Offset, Length int64 }

// MaxExtents limits the extents of a file, so that they fit into the header of a tar entry.
const MaxExtents = 1 << 14

// SameFile reports whether both paths lead to one file or directory. It follows symbolic links.
func SameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// Exists reports whether a directory has an entry at path, even if that is a dangling symbolic link.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
