package inode

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// blockSize is the smallest hole of common file systems, in bytes.
const blockSize = 4096

// Extents returns the ranges with data in the first size bytes of a file. If there are more than
// MaxExtents, the smallest holes count as data.
func Extents(f *os.File, size int64) (extents []Extent, err error) {
	for offset := int64(0); offset < size; {
		start, err := f.Seek(offset, unix.SEEK_DATA)
		if err == nil {
			offset, err = f.Seek(start, unix.SEEK_HOLE)
		}
		switch {
		case errors.Is(err, unix.ENXIO), err == nil && start >= size: // the rest is a hole
			return coalesce(extents), nil
		case errors.Is(err, unix.EINVAL), err == nil && offset <= start: // the file system cannot tell
			return []Extent{{Length: size}}, nil
		case err != nil:
			return nil, err
		}
		extents = append(extents, Extent{Offset: start, Length: min(offset, size) - start})
		if len(extents) == 2*MaxExtents {
			extents = coalesce(extents)
		}
	}
	return coalesce(extents), nil
}

// coalesce joins the extents around the smallest holes, until MaxExtents are left.
func coalesce(extents []Extent) []Extent {
	surplus := len(extents) - MaxExtents
	if surplus <= 0 {
		return extents
	}
	holeAfter := func(i int) int64 { return extents[i+1].Offset - extents[i].Offset - extents[i].Length }
	bySize := make([]int, len(extents)-1)
	for i := range bySize {
		bySize[i] = i
	}
	slices.SortFunc(bySize, func(a, b int) int { return cmp.Compare(holeAfter(a), holeAfter(b)) })
	joinsPrevious := make([]bool, len(extents))
	for _, i := range bySize[:surplus] {
		joinsPrevious[i+1] = true
	}
	joined := make([]Extent, 0, MaxExtents)
	for i, e := range extents {
		if !joinsPrevious[i] {
			joined = append(joined, e)
		}
		last := &joined[len(joined)-1]
		last.Length = e.Offset + e.Length - last.Offset
	}
	return joined
}

// Data returns the data of a file's extents. It ends early if the file has shrunk.
func Data(f *os.File, extents []Extent) io.Reader {
	parts := make([]io.Reader, len(extents))
	for i, e := range extents {
		parts[i] = io.NewSectionReader(f, e.Offset, e.Length)
	}
	return io.MultiReader(parts...)
}

// Fill gives an empty file its size, and writes data to its extents.
func Fill(f *os.File, size int64, extents []Extent, data io.Reader) error {
	var written int64
	for _, e := range extents {
		var to io.Writer
		switch {
		case len(extents) == MaxExtents: // coalesce may have filled holes
			to = &zeroSkipper{f, e.Offset}
		case e.Length == size: // it may be a device, which has no offsets
			to, written = f, size
		default:
			to = io.NewOffsetWriter(f, e.Offset)
		}
		if _, err := io.CopyN(to, data, e.Length); err != nil {
			return err
		}
	}
	if written == size {
		return nil
	}
	return f.Truncate(size)
}

// Copy copies a file of some size to an empty one, with its holes.
func Copy(to, from *os.File, size int64) error {
	extents, err := Extents(from, size)
	if err != nil {
		return err
	}
	if len(extents) != 1 || extents[0].Length != size {
		return Fill(to, size, extents, Data(from, extents))
	}
	if _, err = from.Seek(0, io.SeekStart); err == nil {
		_, err = io.Copy(to, from) // inside the kernel
	}
	return err
}

// A zeroSkipper writes to a file, and leaves a hole for each block of zeros.
type zeroSkipper struct {
	file   *os.File
	offset int64
}

var zeroBlock [blockSize]byte

func (z *zeroSkipper) Write(p []byte) (n int, err error) {
	for n < len(p) {
		part := p[n:min(len(p), n+blockSize-int(z.offset%blockSize))]
		if !bytes.Equal(part, zeroBlock[:len(part)]) {
			if _, err := z.file.WriteAt(part, z.offset); err != nil {
				return n, err
			}
		}
		n += len(part)
		z.offset += int64(len(part))
	}
	return n, nil
}
