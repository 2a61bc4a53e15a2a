package mirror

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// maxNames is the number of a directory's names that a walk keeps in memory. It reads a larger directory several times.
// Tests lower it.
var maxNames = 1 << 17

// errGone means that a file was removed or replaced during the walk.
var errGone = errors.New("the file is gone")

// A file is an entry during a walk. Its attributes, and the target of a symbolic link, are missing until it is opened.
type file struct {
	entry
	path string
	stat unix.Stat_t
	dir  int    // the directory that has it
	base string // its name there
	fd   int    // -1 until it is opened
}

// open may be called again. It returns errGone if the walk has to leave the file out.
func (f *file) open() (err error) {
	if f.fd >= 0 || f.kind() == hardLink {
		return nil
	}
	kind := f.kind()
	f.fd, err = openEntry(f.dir, f.base, kind)
	if err == nil {
		err = unix.Fstat(f.fd, &f.stat)
	}
	switch {
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ELOOP), errors.Is(err, unix.ENOTDIR), errors.Is(err, unix.ENXIO):
		return errGone
	case err != nil:
		return os.NewSyscallError("open", err)
	case f.stat.Mode&unix.S_IFMT != kind:
		return errGone
	}
	if f.setStat(&f.stat); kind != unix.S_IFLNK {
		f.attributes, err = inode.Attributes(f.fd)
		return err
	}
	var text [unix.PathMax]byte
	n, err := unix.Readlinkat(f.fd, "", text[:])
	f.target = string(text[:max(n, 0)])
	return os.NewSyscallError("readlink", err)
}

// openEntry keeps the access time if this process may. It does not open a FIFO for reading, which would wake its writers.
func openEntry(dir int, name string, kind uint32) (int, error) {
	flags := unix.O_NOFOLLOW | unix.O_CLOEXEC | unix.O_NONBLOCK
	switch kind {
	case unix.S_IFREG:
	case unix.S_IFDIR:
		flags |= unix.O_DIRECTORY
	default:
		flags |= unix.O_PATH
	}
	fd, err := unix.Openat(dir, name, flags|unix.O_NOATIME, 0)
	if errors.Is(err, unix.EPERM) {
		return unix.Openat(dir, name, flags, 0)
	}
	return fd, err
}

func closeFD(fd int) {
	if fd >= 0 {
		_ = unix.Close(fd) // a sync reports the errors of writes
	}
}

// A walker visits the files of a tree, which may change meanwhile.
type walker struct {
	visit func(*file) error // it may return the errGone of open
	links firstNames
	buf   []byte // for the names of directories
}

// walk visits the directory name of root under the name as, and then all that is below it.
func walk(root int, name, as string, visit func(*file) error) error {
	w := walker{visit: visit, links: firstNames{spillDir: root}, buf: make([]byte, 32<<10)}
	defer w.links.close()
	err := w.file(&file{name: as, path: as, dir: root, base: name, fd: -1})
	if errors.Is(err, errGone) {
		return fmt.Errorf("%s: %w", name, unix.ENOENT)
	}
	return err
}

func (w *walker) file(f *file) error {
	defer func() { closeFD(f.fd) }()
	if err := w.visitOne(f); err != nil {
		return inFile(f.path, err)
	}
	if f.kind() != unix.S_IFDIR {
		return nil
	}
	for after, more := "", true; more; {
		names, err := w.namesAfter(f.fd, after)
		if err != nil {
			return inFile(f.path, err)
		}
		for _, name := range names {
			child := &file{depth: f.depth + 1, name: name, path: join(f.path, name), dir: f.fd, base: name, fd: -1}
			if err := w.file(child); err != nil && !errors.Is(err, errGone) {
				return err
			}
			after = name
		}
		more = len(names) == maxNames
	}
	return nil
}

func (w *walker) visitOne(f *file) error {
	switch err := unix.Fstatat(f.dir, f.base, &f.stat, unix.AT_SYMLINK_NOFOLLOW); {
	case errors.Is(err, unix.ENOENT):
		return errGone
	case err != nil:
		return os.NewSyscallError("stat", err)
	case len(f.path) > maxPath:
		return fmt.Errorf("a path is limited to %d bytes", maxPath)
	}
	if f.setStat(&f.stat); f.kind() == unix.S_IFDIR {
		if err := f.open(); err != nil {
			return err
		}
	}
	if f.stat.Nlink < 2 || f.kind() == unix.S_IFDIR {
		return w.visit(f)
	}
	if first := w.links.get(&f.stat); first != "" {
		f.entry = entry{depth: f.depth, name: f.name, mode: hardLink, target: first}
		return w.visit(f)
	}
	if err := w.visit(f); err != nil {
		return err
	}
	return w.links.add(&f.stat, f.path)
}

// namesAfter returns the first maxNames names of a directory that sort after a name.
func (w *walker) namesAfter(dir int, after string) ([]string, error) {
	var names, batch []string
	first := func() []string {
		slices.Sort(names)
		names = slices.Compact(names) // a name may be removed and created again meanwhile
		return names[:min(len(names), maxNames)]
	}
	_, err := unix.Seek(dir, 0, 0)
	for limit := ""; err == nil; {
		var n int
		if n, err = unix.Getdents(dir, w.buf); n == 0 || errors.Is(err, unix.ENOENT) {
			return first(), nil
		}
		_, _, batch = unix.ParseDirent(w.buf[:max(n, 0)], -1, batch[:0])
		for _, name := range batch {
			if name > after && (limit == "" || name < limit) {
				names = append(names, name)
			}
		}
		if len(names) > maxNames+maxNames/2 {
			if names = first(); len(names) == maxNames {
				limit = names[maxNames-1]
			}
		}
	}
	return nil, os.NewSyscallError("getdents", err)
}

// inFile adds a file's path to an error.
func inFile(path string, err error) error {
	if err == nil || errors.Is(err, errGone) || errors.Is(err, ErrCut) {
		return err
	}
	return fmt.Errorf("%s: %w", quotePath(path), err)
}
