package containerfs

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	"github.com/moby/go-archive/compression"
	"golang.org/x/sys/unix"
)

// ErrNotFolder is returned by [Root.Extract] if the path is not a directory.
var ErrNotFolder = errors.New("extraction point is not a directory")

// Extract unpacks a tar stream, compressed or not, into the directory at a path. It
// replaces existing files. With keepKind it does not replace a directory by a file or a
// file by a directory. It omits devices.
func (r *Root) Extract(dir string, in io.Reader, keepKind bool) error {
	fd, err := r.open(dir, unix.O_PATH)
	if err != nil {
		return err
	}
	var st unix.Stat_t
	err = errors.Join(unix.Fstat(fd, &st), unix.Close(fd))
	if err != nil {
		return err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return ErrNotFolder
	}
	plain, err := compression.DecompressStream(in)
	if err != nil {
		return err
	}
	defer plain.Close() //nolint:errcheck // it was read to its end
	x := extractor{root: r, dir: dir, keepKind: keepKind}
	t := tar.NewReader(plain)
	for {
		h, err := t.Next()
		if errors.Is(err, io.EOF) {
			return x.finishDirs()
		}
		if err != nil {
			return err
		}
		if err := x.entry(h, t); err != nil {
			return fmt.Errorf("%s: %w", h.Name, err)
		}
	}
}

// An extractor creates files relative to open directories.
type extractor struct {
	root     *Root
	dir      string
	keepKind bool
	dirs     []*tar.Header // their permissions are set last, because they may forbid writing
}

// place splits the path of an entry, which is below x.dir, into its directory and its
// name.
func (x *extractor) place(name string) (parent, last string) {
	return path.Split(path.Join("/", x.dir, path.Clean("/"+name)))
}

func (x *extractor) entry(h *tar.Header, content io.Reader) error {
	if path.Clean("/"+h.Name) == "/" {
		return nil // the directory itself
	}
	parent, name := x.place(h.Name)
	dir, err := x.root.makeDirs(parent)
	if err != nil {
		return err
	}
	defer unix.Close(dir) //nolint:errcheck // only a path
	kept, err := x.replace(dir, name, h)
	if err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeDir:
		x.dirs = append(x.dirs, h)
		if kept {
			return nil
		}
		return unix.Mkdirat(dir, name, 0o700)
	case tar.TypeReg:
		if kept {
			return overwrite(dir, name, content)
		}
		return writeFile(dir, name, h, content)
	case tar.TypeSymlink:
		if err := errors.Join(unix.Symlinkat(h.Linkname, dir, name), giveTo(dir, name, h)); err != nil {
			return err
		}
		return setTime(dir, name, h.ModTime)
	case tar.TypeLink:
		return x.link(dir, name, h.Linkname)
	case tar.TypeFifo:
		return errors.Join(unix.Mkfifoat(dir, name, uint32(h.Mode&0o777)), giveTo(dir, name, h))
	}
	return nil
}

// replace removes an existing file that an entry replaces. kept is true if it stays: a
// directory, or a file that is mounted there. Outside of the container's mount namespace the
// kernel would remove the file below the mount, which may be one of the machine.
func (x *extractor) replace(dir int, name string, h *tar.Header) (kept bool, err error) {
	var st unix.Statx_t
	err = unix.Statx(dir, name, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_TYPE, &st)
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	is, want := st.Mode&unix.S_IFMT == unix.S_IFDIR, h.Typeflag == tar.TypeDir
	mounted := st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
	switch {
	case is && want, mounted && !is && h.Typeflag == tar.TypeReg:
		return true, nil
	case x.keepKind && is:
		return false, fmt.Errorf("cannot overwrite directory %q with non-directory %q", name, x.dir)
	case x.keepKind && want:
		return false, fmt.Errorf("cannot overwrite non-directory %q with directory %q", name, x.dir)
	case mounted:
		return false, unix.EBUSY
	}
	return false, removeAll(dir, name)
}

func writeFile(dir int, name string, h *tar.Header, content io.Reader) error {
	fd, err := unix.Openat(dir, name, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), name)
	_, err = io.Copy(f, content)
	err = errors.Join(err, giveTo(dir, name, h), unix.Fchmod(fd, uint32(h.Mode&0o7777)))
	setCapabilities(fd, h) // a change of the owner removes them
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return setTime(dir, name, h.ModTime)
}

// overwrite changes only the content of a file.
func overwrite(dir int, name string, content io.Reader) error {
	fd, err := unix.Openat(dir, name, unix.O_WRONLY|unix.O_TRUNC|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), name)
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Close())
}

// link makes a hard link to an earlier entry.
func (x *extractor) link(dir int, name, to string) error {
	parent, last := x.place(to)
	from, err := x.root.open(parent, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(from) //nolint:errcheck // only a path
	return unix.Linkat(from, last, dir, name, 0)
}

// giveTo gives a file the owner in the archive. The owner does not change if the
// container does not have that user, or if this process is not the container's root.
func giveTo(dir int, name string, h *tar.Header) error {
	err := unix.Fchownat(dir, name, h.Uid, h.Gid, unix.AT_SYMLINK_NOFOLLOW)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPERM) || errors.Is(err, unix.EOVERFLOW) {
		return nil
	}
	return err
}

func setTime(dir int, name string, t time.Time) error {
	if t.IsZero() {
		t = time.Now()
	}
	ts := unix.NsecToTimespec(t.UnixNano())
	return unix.UtimesNanoAt(dir, name, []unix.Timespec{ts, ts}, unix.AT_SYMLINK_NOFOLLOW)
}

// finishDirs sets the permissions and times of the directories.
func (x *extractor) finishDirs() error {
	for _, h := range x.dirs {
		if err := x.finishDir(h); err != nil {
			return fmt.Errorf("%s: %w", h.Name, err)
		}
	}
	return nil
}

// finishDir does that for one directory, if it still exists. It does not follow a link
// that has replaced it.
func (x *extractor) finishDir(h *tar.Header) error {
	parent, name := x.place(h.Name)
	dir, err := x.root.open(parent, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(dir) //nolint:errcheck // only a path
	fd, err := openAt(dir, name, unix.O_PATH|unix.O_DIRECTORY)
	if errors.Is(err, unix.ENOTDIR) || errors.Is(err, fs.ErrNotExist) {
		return nil // a later entry replaced it
	}
	if err != nil {
		return err
	}
	defer unix.Close(fd) //nolint:errcheck // only a path
	if err := giveTo(dir, name, h); err != nil {
		return err
	}
	if err := unix.Chmod(fmt.Sprintf("/proc/self/fd/%d", fd), uint32(h.Mode&0o7777)); err != nil {
		return os.NewSyscallError("chmod", err)
	}
	return setTime(dir, name, h.ModTime)
}

// makeDirs opens a directory. It creates the directory if it does not exist.
func (r *Root) makeDirs(name string) (int, error) {
	fd, err := r.open(name, unix.O_PATH|unix.O_DIRECTORY)
	if err == nil || !errors.Is(err, fs.ErrNotExist) {
		return fd, err
	}
	above, last := path.Split(strings.TrimSuffix(path.Clean("/"+name), "/"))
	dir, err := r.makeDirs(above)
	if err != nil {
		return -1, err
	}
	defer unix.Close(dir) //nolint:errcheck // only a path
	if err := unix.Mkdirat(dir, last, 0o755); err != nil && !errors.Is(err, unix.EEXIST) {
		return -1, err
	}
	return r.open(name, unix.O_PATH|unix.O_DIRECTORY)
}

// removeAll removes the entry name of a directory, with its contents.
func removeAll(dir int, name string) error {
	err := unix.Unlinkat(dir, name, 0)
	if !errors.Is(err, unix.EISDIR) && !errors.Is(err, unix.EPERM) {
		return err
	}
	fd, err := openAt(dir, name, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), name)
	names, err := f.Readdirnames(-1)
	for _, n := range names {
		err = errors.Join(err, removeAll(fd, n))
	}
	return errors.Join(err, f.Close(), unix.Unlinkat(dir, name, unix.AT_REMOVEDIR))
}
