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

	"github.com/moby/go-archive/compression"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/tarfile"
)

// ErrNotFolder is returned by [Root.Extract] if the path is not a directory.
// A [Child] returns the error that it wraps, ENOTDIR.
var ErrNotFolder = fmt.Errorf("extraction point is %w", unix.ENOTDIR)

// Extract unpacks a tar stream, compressed or not, into the directory at a path. It
// replaces existing files. With keepKind it does not replace a directory by a file or a
// file by a directory. It omits devices.
func (r *Root) Extract(dir string, in io.Reader, keepKind bool) error {
	return newExtractor(r, dir, keepKind).run(in)
}

// ExtractEach is like Extract. Before it creates an entry, it passes the entry to the function each, which may change it, or
// skip it by returning [fs.SkipDir].
func (r *Root) ExtractEach(dir string, in io.Reader, each func(*tar.Header) error) error {
	x := newExtractor(r, dir, false)
	x.each = each
	return x.run(in)
}

func (x *extractor) run(in io.Reader) error {
	fd, err := x.root.open(x.dir, unix.O_PATH)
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
	t := tarfile.NewReader(plain)
	for {
		h, err := t.Next()
		if errors.Is(err, io.EOF) {
			return x.files.Finish()
		}
		if err == nil && x.each != nil {
			err = x.each(&h.Header)
		}
		if errors.Is(err, fs.SkipDir) {
			continue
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
	each     func(*tar.Header) error // may be nil
	files    tarfile.Extractor
}

func newExtractor(r *Root, dir string, keepKind bool) *extractor {
	x := &extractor{root: r, dir: dir, keepKind: keepKind}
	x.files = tarfile.Extractor{Find: x.find, OwnerFailed: ownerFailed, AttributeFailed: attributeFailed}
	return x
}

// place splits the path of an entry, which is below x.dir, into its directory and its
// name.
func (x *extractor) place(name string) (parent, last string) {
	return path.Split(path.Join("/", x.dir, path.Clean("/"+name)))
}

func (x *extractor) entry(h *tarfile.Header, content io.Reader) error {
	if path.Clean("/"+h.Name) == "/" {
		return nil // the directory itself
	}
	parent, name := x.place(h.Name)
	dir, err := x.root.makeDirs(parent)
	if err != nil {
		return err
	}
	defer unix.Close(dir) //nolint:errcheck // only a path
	kept, err := x.replace(dir, name, &h.Header)
	if err != nil {
		return err
	}
	fill := func(f *os.File) error { return inode.Fill(f, h.Size, h.Extents, content) }
	if kept && h.Typeflag != tar.TypeDir {
		return overwrite(dir, name, fill)
	}
	if err := x.files.Create(dir, name, &h.Header, fill); !errors.Is(err, tarfile.ErrType) {
		return err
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

// overwrite changes only the contents of a file.
func overwrite(dir int, name string, fill func(*os.File) error) error {
	fd, err := unix.Openat(dir, name, unix.O_WRONLY|unix.O_TRUNC|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), name)
	return errors.Join(fill(f), f.Close())
}

// find implements [tarfile.Extractor.Find].
func (x *extractor) find(name string, use func(dir int, base string) error) error {
	parent, base := x.place(name)
	dir, err := x.root.open(parent, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(dir) //nolint:errcheck // only a path
	return use(dir, base)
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
	made := unix.Mkdirat(dir, last, 0o755)
	if made != nil && !errors.Is(made, unix.EEXIST) {
		return -1, made
	}
	if fd, err = r.open(name, unix.O_PATH|unix.O_DIRECTORY); err == nil && made == nil {
		_ = unix.Chmod(inode.Path(fd), 0o755) // in spite of the umask, if the file system has modes
	}
	return fd, err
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
