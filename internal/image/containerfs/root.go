// Package containerfs reads and writes the files of a container from outside.
//
// The kernel resolves every path with the container's root directory as the root
// (openat2(2), RESOLVE_IN_ROOT), so no symbolic link of the container can lead outside,
// even if it changes meanwhile. The package also compares the container's files with
// the layers of its image, which are directories of an overlay.
package containerfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// A Root is the root directory of a container.
type Root struct{ fd int }

// Open returns the root directory of a container's process.
func Open(pid int) (*Root, error) { return OpenFolder(fmt.Sprintf("/proc/%d/root", pid)) }

// OpenFolder returns a directory as a Root.
func OpenFolder(dir string) (*Root, error) {
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("the container's files: %w", &fs.PathError{Op: "open", Path: dir, Err: err})
	}
	return &Root{fd: fd}, nil
}

// Close closes the directory.
func (r *Root) Close() error { return unix.Close(r.fd) }

// open opens a path of the container.
func (r *Root) open(name string, flags uint64) (int, error) {
	if len(name) >= unix.PathMax {
		return r.openDeep(name, flags)
	}
	for {
		fd, err := unix.Openat2(r.fd, inRoot(name), &unix.OpenHow{
			Flags: flags | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS,
		})
		switch {
		case err == nil:
			return fd, nil
		case errors.Is(err, unix.EINTR), errors.Is(err, unix.EAGAIN): // the path was renamed meanwhile
			continue
		}
		return -1, &fs.PathError{Op: "open", Path: name, Err: err}
	}
}

// openDeep opens a path that is too long for one system call. Its beginning is the root for the rest.
func (r *Root) openDeep(name string, flags uint64) (int, error) {
	cut := strings.LastIndexByte(name[:unix.PathMax], '/')
	if cut <= 0 {
		return -1, &fs.PathError{Op: "open", Path: name, Err: unix.ENAMETOOLONG}
	}
	fd, err := r.open(name[:cut], unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return -1, err
	}
	above := Root{fd: fd}
	defer above.Close() //nolint:errcheck // only a path
	return above.open(name[cut:], flags)
}

// inRoot returns a path relative to the root. It keeps a final slash, which means that
// a symbolic link at the end is followed.
func inRoot(name string) string {
	clean := strings.TrimPrefix(path.Clean("/"+name), "/")
	if clean == "" {
		return "."
	}
	if follows(name) {
		return clean + "/"
	}
	return clean
}

// follows reports whether a symbolic link at the end of a path is followed.
func follows(name string) bool {
	return strings.HasSuffix(name, "/") || strings.HasSuffix(name, "/.") || name == "."
}

// A Stat describes a file.
type Stat struct {
	Name     string
	Size     int64
	Mode     fs.FileMode
	Modified time.Time
	// Target is the path in the container to which a symbolic link leads; empty for
	// other files.
	Target string
}

// Stat describes the file at a path. It follows a symbolic link at the end only if the
// path ends with a slash or "/.".
func (r *Root) Stat(name string) (Stat, error) {
	fd, err := r.open(name, unix.O_PATH|unix.O_NOFOLLOW)
	if err != nil {
		return Stat{}, err
	}
	defer unix.Close(fd) //nolint:errcheck // only looked at
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return Stat{}, err
	}
	out := Stat{Name: base(name), Size: st.Size, Mode: fileMode(st.Mode), Modified: time.Unix(st.Mtim.Unix())}
	if out.Mode&fs.ModeSymlink != 0 {
		out.Target, err = r.target(name, fd)
	}
	return out, err
}

// base returns the last element of a path as Docker names the file: "." for "/dir/.".
func base(name string) string {
	if strings.HasSuffix(name, "/.") || name == "." {
		return "."
	}
	return path.Base("/" + name)
}

// target returns the path to which the symbolic link name leads. fd is the open link.
func (r *Root) target(name string, fd int) (string, error) {
	end, err := r.open(name, unix.O_PATH)
	if err == nil {
		defer unix.Close(end) //nolint:errcheck // only looked at
		root, rerr := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", r.fd))
		at, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", end))
		if err := errors.Join(rerr, err); err != nil {
			return "", err
		}
		return path.Join("/", strings.TrimPrefix(at, strings.TrimSuffix(root, "/"))), nil
	}
	text, err := readlink(fd)
	if err != nil {
		return "", err
	}
	if !path.IsAbs(text) {
		text = path.Join("/", path.Dir(name), text)
	}
	return path.Clean(text), nil
}

// readlink returns the text of the symbolic link fd.
func readlink(fd int) (string, error) {
	buf := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(fd, "", buf)
	if err != nil {
		return "", os.NewSyscallError("readlink", err)
	}
	return string(buf[:n]), nil
}

// fileMode translates the mode of stat(2).
func fileMode(mode uint32) fs.FileMode {
	out := fs.FileMode(mode & 0o777)
	switch mode & unix.S_IFMT {
	case unix.S_IFDIR:
		out |= fs.ModeDir
	case unix.S_IFLNK:
		out |= fs.ModeSymlink
	case unix.S_IFIFO:
		out |= fs.ModeNamedPipe
	case unix.S_IFSOCK:
		out |= fs.ModeSocket
	case unix.S_IFBLK:
		out |= fs.ModeDevice
	case unix.S_IFCHR:
		out |= fs.ModeDevice | fs.ModeCharDevice
	}
	for bit, flag := range map[uint32]fs.FileMode{unix.S_ISUID: fs.ModeSetuid, unix.S_ISGID: fs.ModeSetgid, unix.S_ISVTX: fs.ModeSticky} {
		if mode&bit != 0 {
			out |= flag
		}
	}
	return out
}
