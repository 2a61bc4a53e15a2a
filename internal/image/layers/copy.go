package layers

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
)

// Names that mark deleted files in a layer of an image: a prefix for the file's name,
// and a name for all files that lower layers have in the directory.
const (
	whiteoutPrefix = ".wh."
	opaqueDir      = ".wh..wh..opq"
)

// mountCopy is Mount with Copy.
func (s Stack) mountCopy() error {
	if err := os.MkdirAll(s.Root(), 0o755); err != nil {
		return err
	}
	if err := owners.Set(s.Dir, owners.Root); err != nil { // the image would lose its owners
		return fmt.Errorf(`builds need a file system with extended attributes (%w): name a directory on a local disk with "ovnd up --image-dir DIR", or XDG_CACHE_HOME=DIR for "ovnd test"`, err)
	}
	if err := copyLayers(s.Root(), s.Layers, copier{recorded: true}); err != nil {
		return fmt.Errorf("copy the image's layers: %w", err)
	}
	return errors.Join(s.writeIndex(), os.NewSyscallError("mount", unix.Mount(s.Root(), s.Root(), "", unix.MS_BIND, "")))
}

// CopyTo copies layers to a directory. The top one comes first, and names with ".wh." mark deleted files.
func CopyTo(dir string, layers []string, realOwners bool) error {
	return copyLayers(dir, layers, copier{owners: realOwners})
}

func copyLayers(dir string, layers []string, c copier) error {
	target, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer target.Close() //nolint:errcheck // a directory
	for _, layer := range slices.Backward(layers) {
		source, err := os.OpenRoot(layer)
		if err != nil {
			return err
		}
		c.from, c.to, c.replace, c.layers, c.links = source, target, true, true, make(map[fileID]string)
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
		unescaped := strings.TrimPrefix(e.Name(), WhiteoutEscape)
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
