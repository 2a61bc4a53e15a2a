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
)

// Archive writes the file or directory at a path as a tar stream, in which names begin
// with the last element of the path. Symbolic links are treated as in [Root.Stat].
func (r *Root) Archive(name string, w io.Writer) error {
	a := archiver{tar: tar.NewWriter(w), seen: make(map[inode]string)}
	var err error
	if parent, last := path.Split(path.Clean("/" + name)); follows(name) || last == "" {
		err = a.dirPath(r, name, base(name))
	} else {
		err = a.child(r, parent, last)
	}
	return a.end(err)
}

// Export writes all files of the container, except mounts.
func (r *Root) Export(w io.Writer) error {
	a := archiver{tar: tar.NewWriter(w), seen: make(map[inode]string), oneDevice: true}
	return a.end(a.dirPath(r, "/", ""))
}

type inode struct{ dev, ino uint64 }

// An archiver writes files relative to open directories, so that concurrent changes cannot
// lead it to other files.
type archiver struct {
	tar  *tar.Writer
	seen map[inode]string // names of files with several hard links
	// oneDevice omits the contents of directories on other file systems than device.
	oneDevice bool
	device    uint64
}

// end marks the end of the archive, but not after an error: readers would take the
// archive for complete.
func (a *archiver) end(err error) error {
	if err != nil {
		return err
	}
	return a.tar.Close()
}

// directory writes the directory at a path with its contents, under the name as.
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
func (a *archiver) open(dir *os.File, st *unix.Stat_t, as string) error {
	if as != "" {
		if err := a.tar.WriteHeader(header(st, below(as, ""), tar.TypeDir)); err != nil {
			return err
		}
	}
	if a.oneDevice && st.Dev != a.device {
		return nil
	}
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return err
	}
	slices.Sort(names)
	for _, name := range names {
		if err := a.entry(int(dir.Fd()), name, below(as, name)); err != nil && !errors.Is(err, fs.ErrNotExist) { // it may be removed meanwhile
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
	id := inode{st.Dev, st.Ino}
	if first, ok := a.seen[id]; ok && st.Nlink > 1 && st.Mode&unix.S_IFMT != unix.S_IFDIR {
		h := header(&st, as, tar.TypeLink)
		h.Linkname = first
		return a.tar.WriteHeader(h)
	}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		fd, err := openAt(dir, name, unix.O_RDONLY|unix.O_DIRECTORY)
		if err != nil {
			return err
		}
		f := os.NewFile(uintptr(fd), as)
		defer f.Close()
		return a.open(f, &st, as)
	case unix.S_IFREG:
		if st.Nlink > 1 {
			a.seen[id] = as
		}
		return a.file(dir, name, as)
	case unix.S_IFLNK:
		h := header(&st, as, tar.TypeSymlink)
		fd, err := openAt(dir, name, unix.O_PATH)
		if err != nil {
			return err
		}
		defer unix.Close(fd) //nolint:errcheck // only looked at
		if h.Linkname, err = readlink(fd); err != nil {
			return err
		}
		return a.tar.WriteHeader(h)
	case unix.S_IFIFO:
		return a.tar.WriteHeader(header(&st, as, tar.TypeFifo))
	}
	return nil // sockets and devices are useless elsewhere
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
	fd, err := openAt(dir, name, unix.O_RDONLY)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), as)
	defer f.Close()
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return err
	}
	h := header(&st, as, tar.TypeReg)
	h.Size, h.PAXRecords = st.Size, capabilities(fd)
	if err := a.tar.WriteHeader(h); err != nil {
		return err
	}
	n, err := io.Copy(a.tar, io.LimitReader(f, st.Size))
	if err == nil && n < st.Size {
		_, err = io.CopyN(a.tar, zeros{}, st.Size-n)
	}
	return err
}

// Where a file has its capabilities, and an archive those of its files.
const (
	capabilityAttribute = "security.capability"
	capabilityRecord    = "SCHILY.xattr." + capabilityAttribute
)

// capabilities returns the record for the capabilities of an open file, nil if it has none.
func capabilities(fd int) map[string]string {
	value := make([]byte, 64)
	n, err := unix.Fgetxattr(fd, capabilityAttribute, value)
	if err != nil || n == 0 {
		return nil
	}
	return map[string]string{capabilityRecord: string(value[:n])}
}

// setCapabilities gives an open file the capabilities in an archive, if the file system and
// the rights of this process allow that.
func setCapabilities(fd int, h *tar.Header) {
	if value, ok := h.PAXRecords[capabilityRecord]; ok {
		_ = unix.Fsetxattr(fd, capabilityAttribute, []byte(value), 0)
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// header describes a file.
func header(st *unix.Stat_t, name string, kind byte) *tar.Header {
	return &tar.Header{
		Name: name, Typeflag: kind, Uid: int(st.Uid), Gid: int(st.Gid), Mode: int64(st.Mode & 0o7777), ModTime: time.Unix(st.Mtim.Unix()).Truncate(time.Second),
		Format: tar.FormatPAX,
	}
}
