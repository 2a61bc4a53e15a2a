package containerfs

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/image/tarfile"
)

// Archive writes the file or directory at a path as a tar stream, in which names begin
// with the last element of the path. Symbolic links are treated as in [Root.Stat].
func (r *Root) Archive(name string, w io.Writer) error { return newArchiver(w).path(r, name) }

func (a *archiver) path(r *Root, name string) error {
	var err error
	if parent, last := path.Split(path.Clean("/" + name)); follows(name) || last == "" {
		err = a.dirPath(r, name, base(name))
	} else {
		err = a.child(r, parent, last)
	}
	return a.end(err)
}

// Export writes all files of the container, except mounts.
func (r *Root) Export(w io.Writer) error { return r.export(nil, w) }

// export is Export with the programs of the image's layers in place of their replacements.
func (r *Root) export(originals []string, w io.Writer) error {
	a := newArchiver(w)
	a.oneDevice, a.originals = true, originals
	return a.end(a.dirPath(r, "/", ""))
}

type fileID struct{ dev, ino uint64 }

// An archiver writes files relative to open directories, so that concurrent changes cannot
// lead it to other files.
type archiver struct {
	tar  *tarfile.Writer
	seen map[fileID]string // names of files with several hard links
	// oneDevice omits the contents of directories on other file systems than device.
	oneDevice bool
	device    uint64
	// ownerOf returns the owner of an entry, if stat(2) does not know it. It may be nil.
	ownerOf func(name string) (owner owners.Owner, known bool)
	// originals are the layers that have the programs which ovnd has replaced.
	originals []string
}

func newArchiver(w io.Writer) *archiver {
	return &archiver{tar: tarfile.NewWriter(w), seen: make(map[fileID]string)}
}

// add writes an entry without content.
func (a *archiver) add(h *tar.Header) error { return a.tar.Add(tarfile.Dense(h), nil) }

// end marks the end of the archive, but not after an error: readers would take the
// archive for complete.
func (a *archiver) end(err error) error {
	if err != nil {
		return err
	}
	return a.tar.Close()
}

// dirPath writes the directory at a path with its contents, under the name as.
func (a *archiver) dirPath(r *Root, name, as string) error {
	fd, err := r.open(name, unix.O_RDONLY|unix.O_DIRECTORY)
	if errors.Is(err, unix.ENOTDIR) {
		return fmt.Errorf("%s: not a directory", name)
	}
	if err != nil {
		return err
	}
	dir := os.NewFile(uintptr(fd), name)
	defer dir.Close()
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return err
	}
	a.device = st.Dev
	return a.open(dir, &st, as)
}

func (a *archiver) child(r *Root, parent, name string) error {
	fd, err := r.open(parent, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(fd) //nolint:errcheck // only looked at
	return a.entry(fd, name, name)
}

// open writes an open directory with its contents.
func (a *archiver) open(dir *os.File, st *unix.Stat_t, as string) (err error) {
	var entries []fs.DirEntry
	if !a.oneDevice || st.Dev == a.device {
		if entries, err = dir.ReadDir(-1); err != nil {
			return err
		}
	}
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return strings.Compare(a.Name(), b.Name()) })
	if as != "" {
		h := a.header(st, below(as, ""), tar.TypeDir)
		a.addAttributes(h, int(dir.Fd()))
		if err := a.add(h); err != nil {
			return err
		}
	}
	for _, e := range entries {
		if err := a.entry(int(dir.Fd()), e.Name(), below(as, e.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) { // it may be removed meanwhile
			return err
		}
	}
	return nil
}

// below returns the name of an entry in a directory. As in Docker's archives, entries of
// "." are called "./NAME".
func below(dirPath, name string) string {
	if dirPath == "" {
		return name
	}
	return strings.TrimSuffix(dirPath, "/") + "/" + name
}

// entry writes the entry name of the directory dir.
func (a *archiver) entry(dir int, name, as string) error {
	var st unix.Stat_t
	if err := unix.Fstatat(dir, name, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return &fs.PathError{Op: "stat", Path: as, Err: err}
	}
	id, hasLinks := fileID{st.Dev, st.Ino}, st.Nlink > 1
	if first, ok := a.seen[id]; ok && hasLinks {
		h := a.header(&st, as, tar.TypeLink)
		h.Linkname = first
		return a.add(h)
	}
	var err error
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		return a.directory(dir, name, &st, as)
	case unix.S_IFREG:
		err = a.file(dir, name, as)
	case unix.S_IFLNK:
		err = a.symlink(dir, name, &st, as)
	case unix.S_IFIFO:
		err = a.fifo(dir, name, &st, as)
	default:
		return nil // sockets and devices are useless elsewhere
	}
	if err == nil && hasLinks {
		a.seen[id] = as
	}
	return err
}

func (a *archiver) directory(dir int, name string, st *unix.Stat_t, as string) error {
	f, err := openToRead(dir, name, unix.O_DIRECTORY, as)
	if err != nil {
		return err
	}
	defer f.Close()
	return a.open(f, st, as)
}

func (a *archiver) symlink(dir int, name string, st *unix.Stat_t, as string) error {
	fd, err := openAt(dir, name, unix.O_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(fd) //nolint:errcheck // only looked at
	h := a.header(st, as, tar.TypeSymlink)
	if h.Linkname, err = readlink(fd); err != nil {
		return err
	}
	return a.add(h)
}

// fifo does not open the FIFO for reading, which would wake its writers.
func (a *archiver) fifo(dir int, name string, st *unix.Stat_t, as string) error {
	fd, err := openAt(dir, name, unix.O_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(fd) //nolint:errcheck // only looked at
	h := a.header(st, as, tar.TypeFifo)
	a.addAttributes(h, fd)
	return a.add(h)
}

// openToRead opens an entry, and keeps its access time if this process may. Errors call it as.
func openToRead(dir int, name string, flags int, as string) (*os.File, error) {
	fd, err := openAt(dir, name, flags|unix.O_RDONLY|unix.O_NOATIME)
	if errors.Is(err, unix.EPERM) {
		fd, err = openAt(dir, name, flags|unix.O_RDONLY)
	}
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: as, Err: errors.Unwrap(err)}
	}
	return os.NewFile(uintptr(fd), as), nil
}

func openAt(dir int, name string, flags int) (int, error) {
	fd, err := unix.Openat(dir, name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return -1, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	return fd, nil
}

// file writes a regular file with its initial size, even if it changes meanwhile.
func (a *archiver) file(dir int, name, as string) error {
	f, err := openToRead(dir, name, 0, as)
	if err == nil && a.isReplaced(f) {
		f.Close()
		return a.original(as)
	}
	if err != nil {
		return err
	}
	defer f.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return err
	}
	plain := a.header(&st, as, tar.TypeReg)
	plain.Size = st.Size
	h := tarfile.Dense(plain)
	a.addAttributes(&h.Header, int(f.Fd()))
	return a.tar.Add(h, io.MultiReader(inode.Data(f, h.Extents), zeros{}))
}

// isReplaced reports whether an open file is ovnd's replacement for a program, and the original is wanted.
func (a *archiver) isReplaced(f *os.File) bool {
	if a.originals == nil {
		return false
	}
	_, err := unix.Fgetxattr(int(f.Fd()), layers.Replacement, nil)
	return err == nil
}

// original writes the image's program in place of its replacement. It omits a copy of a replacement.
func (a *archiver) original(as string) error {
	at, info := layers.Find(a.originals, path.Join("/", as))
	if info == nil {
		return nil
	}
	return a.entry(unix.AT_FDCWD, at, as)
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// header describes a file.
func (a *archiver) header(st *unix.Stat_t, name string, kind byte) *tar.Header {
	h := &tar.Header{Name: name, Typeflag: kind, Uid: int(st.Uid), Gid: int(st.Gid), Mode: int64(st.Mode & 0o7777), ModTime: time.Unix(st.Mtim.Sec, 0)}
	if a.ownerOf != nil {
		if owner, known := a.ownerOf(name); known {
			h.Uid, h.Gid = int(owner.UID), int(owner.GID)
		}
	}
	return h
}
