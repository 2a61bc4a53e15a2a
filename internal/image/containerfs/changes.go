package containerfs

import (
	"archive/tar"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/image/owners"
)

// A Kind is the kind of a change. The numbers are those of Docker's API.
type Kind uint8

// The kinds of a [Change].
const (
	Modified Kind = 0
	Added    Kind = 1
	Deleted  Kind = 2
)

// A Change is a file that differs from the image's.
type Change struct {
	Path string // absolute, in the container
	Kind Kind
}

// An Overlay has the directories of a container's overlay on the machine.
type Overlay struct {
	Upper  string   // the container's changes
	Layers []string // of the image, the top one first
	// Own are files that ovnd wrote for the container, with absolute paths. They do not
	// count as changes.
	Own []string
	// Owners gives the owners of a layer's files. If it is nil, stat(2) does.
	Owners *owners.Table
	// Before is not nil if Upper began as a copy of the layers.
	Before layers.Index
}

// Changes returns the container's changes, sorted by path. A directory counts as modified
// if its contents have changed.
func (o *Overlay) Changes() ([]Change, error) {
	list, _, err := o.dirPath("/", false)
	slices.SortFunc(list, func(a, b Change) int { return strings.Compare(a.Path, b.Path) })
	return list, err
}

// dirPath returns the changes in a directory of the upper layer, and whether there are any. hidden means that
// the directory hides the image's.
func (o *Overlay) dirPath(dir string, hidden bool) (list []Change, changed bool, err error) {
	entries, err := os.ReadDir(filepath.Join(o.Upper, dir))
	if err != nil {
		return nil, false, err
	}
	list = o.deletedFromCopy(dir, entries)
	for _, e := range entries {
		name := path.Join(dir, e.Name())
		if slices.Contains(o.Own, name) {
			continue
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, false, err
		}
		below, inside := []Change(nil), false
		if info.IsDir() {
			if below, inside, err = o.dirPath(name, hidden || layers.IsOpaque(filepath.Join(o.Upper, name))); err != nil {
				return nil, false, err
			}
		}
		if stamp, existed := o.Before.Find(name); existed && !inside && stamp == layers.StampOf(info) {
			continue
		}
		wasAt, was := o.original(name)
		switch {
		case layers.IsWhiteout(info):
			if was != nil {
				list = append(list, Change{name, Deleted})
			}
		case was == nil:
			list = append(list, Change{name, Added})
		case isReplacement(filepath.Join(o.Upper, name), info):
		case !info.IsDir() || !was.IsDir() || inside || hidden || o.dirChanged(name, info, wasAt, was):
			list = append(list, Change{name, Modified})
		}
		list = append(list, below...)
	}
	return list, len(list) > 0, nil
}

// deletedFromCopy returns the files of Before that are missing in the sorted entries of a directory.
func (o *Overlay) deletedFromCopy(dir string, entries []fs.DirEntry) (list []Change) {
	for name := range o.Before[dir] {
		if _, found := slices.BinarySearchFunc(entries, name, func(e fs.DirEntry, name string) int { return strings.Compare(e.Name(), name) }); !found {
			list = append(list, Change{path.Join(dir, name), Deleted})
		}
	}
	return list
}

// original returns the image's file at a path, as [layers.Find] does. That function misses the whiteouts of copied layers.
func (o *Overlay) original(name string) (at string, info fs.FileInfo) {
	if _, existed := o.Before.Find(name); o.Before != nil && !existed {
		return "", nil
	}
	return layers.Find(o.Layers, name)
}

// dirChanged reports whether a directory differs from the image's, apart from its contents.
func (o *Overlay) dirChanged(name string, info fs.FileInfo, wasAt string, was fs.FileInfo) bool {
	at := filepath.Join(o.Upper, name)
	return info.Mode() != was.Mode() || layers.IsOpaque(at) || o.owner(name, info) != o.storedOwner(wasAt, was)
}

// isReplacement reports whether a file is ovnd's replacement for a program, which the container has copied up.
func isReplacement(path string, info fs.FileInfo) bool {
	if !info.Mode().IsRegular() {
		return false
	}
	_, err := unix.Lgetxattr(path, layers.Replacement, nil)
	return err == nil
}

// Names that mark deleted files in a layer, from the OCI image specification.
const (
	whiteoutPrefix = ".wh."
	whiteoutOpaque = ".wh..wh..opq"
)

// WriteLayer writes the container's changes as a layer of an image.
func (o *Overlay) WriteLayer(w io.Writer) error {
	changes, err := o.Changes()
	if err != nil {
		return err
	}
	root, err := OpenFolder(o.Upper)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // only read
	a := newArchiver(w)
	a.ownerOf = o.entryOwner
	for _, c := range changes {
		dir, name := path.Split(c.Path)
		if c.Kind == Deleted {
			err = a.add(&tar.Header{Name: strings.TrimPrefix(dir, "/") + whiteoutPrefix + name, Typeflag: tar.TypeReg, Mode: 0o600})
		} else {
			err = o.layerEntry(a, root, c.Path)
		}
		if err != nil {
			return err
		}
	}
	return a.tar.Close()
}

// layerEntry writes a file, or a directory without its contents.
func (o *Overlay) layerEntry(a *archiver, root *Root, name string) error {
	fd, err := root.open(path.Dir(name), unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(fd) //nolint:errcheck // only looked at
	as := strings.TrimPrefix(name, "/")
	var st unix.Stat_t
	if err := unix.Fstatat(fd, path.Base(name), &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return a.entry(fd, path.Base(name), as)
	}
	err = a.add(a.header(&st, as+"/", tar.TypeDir))
	if err == nil && layers.IsOpaque(filepath.Join(o.Upper, name)) {
		err = a.add(&tar.Header{Name: as + "/" + whiteoutOpaque, Typeflag: tar.TypeReg, Mode: 0o600})
	}
	return err
}
