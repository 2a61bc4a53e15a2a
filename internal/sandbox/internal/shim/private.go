package shim

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
)

// openNodeDir opens the directory of the node's socket. The shim reaches the socket
// through this descriptor after the directory has been covered. It returns no file if the
// directory stays visible.
func openNodeDir(cfg *config) ([]*os.File, error) {
	if !cfg.covers() {
		return nil, nil
	}
	dir := filepath.Dir(cfg.Spec.NodeSocket)
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("directory of the node's socket: %w", &os.PathError{Op: "open", Path: dir, Err: err})
	}
	return []*os.File{os.NewFile(uintptr(fd), dir)}, nil
}

// useNodeDir changes the path of the node's socket so that it goes through the
// descriptor of its directory, the last of fds. It returns that descriptor, or 0, and the others.
func useNodeDir(cfg *config, fds []int) (dir int, others []int) {
	if !cfg.covers() {
		return 0, fds
	}
	last := len(fds) - 1
	cfg.Spec.NodeSocket = fmt.Sprintf("/proc/self/fd/%d/%s", fds[last], filepath.Base(cfg.Spec.NodeSocket))
	return fds[last], fds[:last:last]
}

// covers reports whether there are directories that the sandbox does not see.
func (c *config) covers() bool {
	if c.Task == nil || c.Spec.Bare || c.Check {
		return len(c.Spec.Private) > 0
	}
	return len(c.Task.Private) > 0 || c.Task.Container != nil
}

// cover mounts empty directories over the nodes' private directories. Processes in the sandbox
// have no capability to unmount them. In new namespaces they cannot do it either,
// because the mounts are locked there (mount_namespaces(7)).
func cover(dirs []string) error {
	for _, dir := range dirs {
		// Another node of this user may just have been removed.
		if err := mount("tmpfs", dir, "tmpfs", noExec|unix.MS_RDONLY, "mode=0555,size=4k"); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("hide the node's files from the task: %w", err)
		}
	}
	return nil
}

// isPrivate reports whether path is in a directory that is covered.
func isPrivate(t *protocol.Task, path string) bool {
	path = resolved(path)
	return slices.ContainsFunc(t.Private, func(dir string) bool { return below(path, resolved(dir)) })
}

// resolved returns path without symbolic links if it exists, and otherwise unchanged.
func resolved(path string) string {
	if p, err := filepath.EvalSymlinks(path); err == nil {
		return p
	}
	return path
}
