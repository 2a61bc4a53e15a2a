package container

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// An image, a client or a program of the container chooses most paths that the shim
// resolves. The shim has files of the machine open, and a path could reach them by the
// links in /proc/self/fd. So the functions here make the kernel refuse such links
// ("magic links", proc(5)) wherever a path leads. This process's root must be the
// container's by then, so other links cannot lead out of it.

// maxLinks limits the dangling symbolic links that lead to a missing target.
const maxLinks = 40

// openPath opens a path, relative to the directory dir unless it is absolute.
func openPath(dir int, path string, flags uint64, mode fs.FileMode) (int, error) {
	for {
		fd, err := unix.Openat2(dir, path, &unix.OpenHow{
			Flags: flags | unix.O_CLOEXEC, Mode: uint64(mode.Perm()), Resolve: unix.RESOLVE_NO_MAGICLINKS,
		})
		switch {
		case err == nil:
			return fd, nil
		case errors.Is(err, unix.EINTR), errors.Is(err, unix.EAGAIN): // the path was renamed meanwhile
			continue
		case errors.Is(err, unix.ELOOP):
			err = fmt.Errorf("%w, or one to a file that a process has open", err)
		}
		return -1, &fs.PathError{Op: "open", Path: path, Err: err}
	}
}

// OpenFolder opens a directory only as a place, without following magic links.
func OpenFolder(path string) (*os.File, error) {
	fd, err := openPath(unix.AT_FDCWD, path, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), path), nil
}

// CheckTarget returns an error if the target of a mount, or a program, lies behind a magic
// link. It may be missing.
func CheckTarget(path string) error {
	fd, err := openPath(unix.AT_FDCWD, path, unix.O_PATH, 0)
	switch {
	case err == nil:
		return unix.Close(fd)
	case errors.Is(err, unix.ELOOP):
		return err
	}
	return nil // found when it is created
}

// openTarget opens the target of a mount with O_PATH. It creates the target, and the directories above it, if they are
// missing, also behind symbolic links such as /var/run in many images.
func openTarget(path string, isDir bool) (int, error) {
	links := maxLinks
	return openOrMake(unix.AT_FDCWD, filepath.Clean("/"+path), isDir, &links)
}

func openOrMake(dir int, path string, isDir bool, links *int) (int, error) {
	fd, err := openPath(dir, path, unix.O_PATH, 0)
	if !errors.Is(err, fs.ErrNotExist) {
		return fd, err
	}
	above, name := filepath.Split(strings.TrimRight(path, "/"))
	if above == "" {
		above = "."
	}
	parent, err := openOrMake(dir, above, true, links)
	if err != nil {
		return -1, err
	}
	defer unix.Close(parent) //nolint:errcheck // only a place
	text := make([]byte, unix.PathMax)
	if n, err := unix.Readlinkat(parent, name, text); err == nil {
		*links--
		if *links < 0 {
			return -1, &fs.PathError{Op: "open", Path: path, Err: unix.ELOOP}
		}
		return openOrMake(parent, string(text[:n]), isDir, links)
	}
	if isDir {
		err = unix.Mkdirat(parent, name, 0o755)
	} else if fd, err = unix.Openat(parent, name, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o644); err == nil { //nolint:forbidigo // an empty mount point
		err = unix.Close(fd)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return -1, &fs.PathError{Op: "create", Path: path, Err: err}
	}
	return openPath(parent, name, unix.O_PATH, 0)
}

// makeTarget creates the target of a mount if it does not exist.
func makeTarget(path string, isDir bool) error {
	fd, err := openTarget(path, isDir)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

// mountOn moves a detached mount to the file or directory target.
func mountOn(target, mount int) error {
	return os.NewSyscallError("move_mount", unix.MoveMount(mount, "", target, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH))
}

// mountTmpfs mounts a file system in memory on the directory target. It leaves this process
// in the root directory.
func mountTmpfs(target int, flags uintptr, options string) error {
	if err := unix.Fchdir(target); err != nil {
		return os.NewSyscallError("fchdir", err)
	}
	return errors.Join(os.NewSyscallError("mount", unix.Mount("tmpfs", ".", "tmpfs", flags, options)), unix.Chdir("/"))
}

// isDirectory reports whether an open file is a directory.
func isDirectory(fd int) (bool, error) {
	var st unix.Stat_t
	err := unix.Fstat(fd, &st)
	return st.Mode&unix.S_IFMT == unix.S_IFDIR, os.NewSyscallError("fstat", err)
}

// systemDir returns the path of a top directory of the root, on which the container's
// /proc, /sys or /dev is mounted while the machine's files are visible. A symbolic link
// would lead to them.
func systemDir(root, name string) (string, error) {
	dir := filepath.Join(root, name)
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", err
	}
	if st, err := os.Lstat(dir); err != nil || !st.IsDir() {
		return "", errors.Join(fmt.Errorf("the image's /%s must be a directory", name), err)
	}
	return dir, nil
}
