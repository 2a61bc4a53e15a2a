package container

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/imagefs/layers"
)

// Names that mark deleted files in a layer of an image: a prefix for the file's name,
// and a name for all files that lower layers have in the directory.
const (
	whiteoutPrefix = ".wh."
	opaqueDir      = ".wh..wh..opq"
)

// copyLayers returns a copy of the layers as the root file system. A container that is
// started again finds its files there.
func (r *Root) copyLayers() (root string, err error) {
	root = filepath.Join(r.Dir, "copy")
	if _, err := os.Lstat(root); errors.Is(err, fs.ErrNotExist) {
		if err := r.copyOnce(root); err != nil {
			return "", fmt.Errorf("copy the image's layers: %w", err)
		}
	}
	if err := unix.Mount(root, root, "", unix.MS_BIND, ""); err != nil {
		return "", fmt.Errorf("mount the copy of the image's layers: %w", err)
	}
	return root, nil
}

// copyOnce creates a directory with all layers unless it exists.
func (r *Root) copyOnce(dir string) error {
	partial := dir + ".partial"
	if err := os.RemoveAll(partial); err != nil { // left by an interrupted start
		return err
	}
	if err := os.MkdirAll(partial, 0o755); err != nil {
		return err
	}
	if err := r.copyTo(partial); err != nil {
		return err
	}
	if r.NoSync || r.SingleUse {
		return os.Rename(partial, dir) //nolint:forbidigo // no start after a reboot uses this copy
	}
	if err := atomicfile.SyncFileSystem(r.Dir); err != nil {
		return err
	}
	return atomicfile.Rename(partial, dir)
}

// copyTo copies the layers to a directory, the lowest first.
func (r *Root) copyTo(dir string) error {
	target, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer target.Close() //nolint:errcheck // a directory
	for _, layer := range slices.Backward(r.Layers) {
		source, err := os.OpenRoot(layer)
		if err != nil {
			return err
		}
		c := copier{from: source, to: target, owners: r.RealIDs, replace: true, layers: true, links: make(map[fileID]string)}
		if err := errors.Join(c.copyDir("."), source.Close()); err != nil {
			return err
		}
	}
	return nil
}

// applyWhiteouts removes the files of the target's directory dir that are marked as deleted
// in entries, and returns the other entries.
func (c *copier) applyWhiteouts(entries []fs.DirEntry, dir string) (others []fs.DirEntry, err error) {
	for _, e := range entries {
		unescaped := strings.TrimPrefix(e.Name(), layers.WhiteoutEscape)
		name, marked := strings.CutPrefix(unescaped, whiteoutPrefix)
		switch {
		case unescaped == opaqueDir:
			err = errors.Join(err, c.removeContents(dir))
		case marked && name != "" && name != "." && name != "..":
			err = errors.Join(err, c.to.RemoveAll(filepath.Join(dir, name)))
		case !marked:
			others = append(others, e)
		}
	}
	return others, err
}

func (c *copier) removeContents(dir string) error {
	entries, err := readDir(c.to, dir)
	for _, e := range entries {
		err = errors.Join(err, c.to.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

// makeRoom removes a file that an upper layer replaces. Directories are merged.
func (c *copier) makeRoom(name string, isDir bool) error {
	st, err := c.to.Lstat(name)
	merges := err == nil && isDir && st.IsDir()
	if errors.Is(err, fs.ErrNotExist) || merges {
		return nil
	}
	if err != nil {
		return err
	}
	return c.to.RemoveAll(name)
}
