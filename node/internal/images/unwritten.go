package images

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
)

// Limits of the comparison of a volume with its image. A larger volume counts as written.
const (
	maxComparedFiles = 10_000
	maxComparedBytes = 64 << 20
)

// IsUnwritten reports whether a slot's volume has nothing but the files that it has got from the image of the container
// id. In doubt it reports false.
func (im *Images) IsUnwritten(id string, m model.TaskMount) bool {
	dir := filepath.Join(im.Volumes.dir, m.Source, volumeData)
	if own := ownVolume(im.ownVolumes(id), m.Target); inode.Exists(own) { // see FillSlotVolumes
		dir = own
	}
	img := im.Of(id)
	return isEmptyDir(dir) || img != nil && !m.NoCopy && im.isCopyOf(img, path.Clean(m.Target), dir)
}

func isEmptyDir(dir string) bool {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = f.Readdirnames(1)
	return errors.Is(err, io.EOF)
}

// isCopyOf reports whether a directory equals the one at target in an image.
func (im *Images) isCopyOf(img *image.Image, target, dir string) bool {
	layers, release, err := im.Unpack(context.Background(), img) // the container's start has done the work
	if err != nil {
		return false
	}
	defer release()
	c := comparison{target: target[1:], files: maxComparedFiles, bytes: maxComparedBytes}
	if c.volume, err = os.OpenRoot(dir); err != nil {
		return false
	}
	defer c.volume.Close() //nolint:errcheck // only read
	for _, layer := range layers {
		root, err := os.OpenRoot(layer)
		if err != nil {
			return false
		}
		defer root.Close() //nolint:errcheck // only read
		c.layers = append(c.layers, root)
	}
	return c.isSame(".")
}

// A comparison compares a volume with a directory of an image. It ignores owners and modes, which entrypoints often
// change. A container may change the volume meanwhile, and cannot lead it elsewhere.
type comparison struct {
	volume       *os.Root
	layers       []*os.Root // the top one first
	target       string     // the volume's path in the layers
	files, bytes int64      // left of the limits
}

// isSame compares an entry of the volume. The time of a directory shows if files were deleted.
func (c *comparison) isSame(name string) bool {
	got, err := c.volume.Lstat(name)
	inImage := path.Join(c.target, name)
	layer, want := c.find(inImage)
	if c.files--; err != nil || want == nil || c.files < 0 || got.Mode().Type() != want.Mode().Type() {
		return false
	}
	switch got.Mode().Type() {
	case fs.ModeDir:
		return got.ModTime().Equal(want.ModTime()) && c.hasSameEntries(name)
	case fs.ModeSymlink:
		a, errA := c.volume.Readlink(name)
		b, errB := layer.Readlink(inImage)
		return errA == nil && errB == nil && a == b
	case 0:
		if c.bytes -= got.Size(); c.bytes < 0 || got.Size() != want.Size() {
			return false
		}
		a, errA := readStart(c.volume, name, got.Size())
		b, errB := readStart(layer, inImage, got.Size())
		return errA == nil && errB == nil && bytes.Equal(a, b)
	}
	return true
}

// find returns the top layer that has a file, or nil.
func (c *comparison) find(name string) (*os.Root, fs.FileInfo) {
	for _, layer := range c.layers {
		if info, err := layer.Lstat(name); err == nil {
			return layer, info
		}
	}
	return nil, nil
}

func (c *comparison) hasSameEntries(dir string) bool {
	f, err := c.volume.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	for {
		names, err := f.Readdirnames(1)
		if err != nil {
			return errors.Is(err, io.EOF)
		}
		if !c.isSame(path.Join(dir, names[0])) {
			return false
		}
	}
}

// readStart returns the first bytes of a file. It does not wait if a FIFO has taken the file's place.
func readStart(root *os.Root, name string, size int64) ([]byte, error) {
	f, err := root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, size)
	_, err = f.ReadAt(data, 0)
	return data, err
}
