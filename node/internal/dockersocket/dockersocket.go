// Package dockersocket provides the socket that tasks get if they mount Docker's. It is alone in a directory beside the
// API's socket. Tasks mount that directory, because they outlive the node and continue with the next one's socket.
//
// It is a second socket, so that the node can tell the tasks from its user: see access.go. With subordinate IDs it has
// the mode 0660 and the group [Group], while the API's own keeps its mode and its check of the user.
// The directory above keeps the machine's other users out, and [Dir.Admits] refuses them too.
package dockersocket

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

const (
	// Name is the socket's name in its directory.
	Name = "docker.sock"
	// Group is the socket's group in containers with subordinate IDs. Stack files name it, so it must not change.
	// It is not 0, which is the node user's group on the machine and the default of --user, nor a number that
	// images commonly give to their own users, such as 999. Docker's TCP port is easy to remember.
	Group = 2375

	dirName = "docker"
	// groupMode lets all users of a container look at the socket. New sockets inherit the directory's group,
	// which the node could otherwise set only by a child process.
	groupMode = unix.S_ISGID | 0o711
)

// A Dir is the directory that tasks mount. Its methods are safe for concurrent use.
type Dir struct {
	apiSocket string
	ids       func() *container.IDs
	log       *slog.Logger

	mu sync.Mutex // held while the directory is prepared
}

// New returns the directory beside the API's socket, and creates nothing. ids returns the subordinate IDs that
// containers have, or nil.
func New(apiSocket string, ids func() *container.IDs, log *slog.Logger) *Dir {
	return &Dir{apiSocket: apiSocket, ids: ids, log: log}
}

// Path returns the directory's path.
func (d *Dir) Path() string { return filepath.Join(filepath.Dir(d.apiSocket), dirName) }

// Prepare creates the directory if it is missing. hasGroup reports whether sockets in it get [Group].
func (d *Dir) Prepare() (hasGroup bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := os.MkdirAll(d.Path(), 0o700); err != nil {
		return false, fmt.Errorf("share the node's socket with tasks: %w", err)
	}
	ids := d.ids()
	if ids == nil {
		return false, nil
	}
	if err := d.setGroup(ids); err != nil {
		d.log.Warn("only a container's root can use the mounted docker.sock: its directory cannot get a subordinate group", "directory", d.Path(), "error", err)
		return false, nil
	}
	return true, nil
}

// setGroup gives the directory [Group] and groupMode. It keeps the inode, which running containers have mounted.
func (d *Dir) setGroup(ids *container.IDs) error {
	if d.hasGroup(ids) {
		return nil
	}
	// The child cannot change a file whose group is from an earlier range of subordinate IDs.
	if err := os.Chown(d.Path(), -1, os.Getegid()); err != nil {
		return err
	}
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	header := tar.Header{Typeflag: tar.TypeDir, Name: dirName, Mode: groupMode, Gid: Group, ModTime: time.Now()}
	if err := errors.Join(w.WriteHeader(&header), w.Close()); err != nil {
		return err
	}
	above, err := containerfs.OpenFolder(filepath.Dir(d.Path()))
	if err != nil {
		return err
	}
	defer above.Close() //nolint:errcheck // only a path
	if err := (containerfs.Child{Users: ids}).Extract(context.Background(), above, "/", &archive, true); err != nil {
		return err
	}
	if !d.hasGroup(ids) { // a socket would get the group of the node's user, which others may share
		return errors.New("its file system has not kept the group or the mode")
	}
	return nil
}

func (d *Dir) hasGroup(ids *container.IDs) bool {
	var st unix.Stat_t
	if err := unix.Lstat(d.Path(), &st); err != nil || st.Mode != unix.S_IFDIR|groupMode {
		return false
	}
	return slices.ContainsFunc(ids.GIDs, func(r container.IDRange) bool {
		return contains(r, st.Gid) && int(st.Gid)-r.Outside+r.Inside == Group
	})
}

// contains reports whether a range has an ID of the machine.
func contains(r container.IDRange, id uint32) bool {
	return r.Outside <= int(id) && int(id) < r.Outside+r.Count
}

// Share replaces the socket in the directory. Call it each time that the API's socket was created. The caller
// serves the API on ln too, and closes it.
func (d *Dir) Share() (ln net.Listener, err error) {
	hasGroup, err := d.Prepare()
	if err != nil {
		return nil, err
	}
	mode := fs.FileMode(0o600)
	if hasGroup {
		mode = 0o660
	}
	if err = os.Remove(filepath.Join(d.Path(), Name)); err == nil || errors.Is(err, fs.ErrNotExist) {
		ln, err = d.listen(mode)
	}
	if err != nil {
		return nil, fmt.Errorf("share the node's socket with tasks: %w", err)
	}
	return ln, nil
}

// listen creates the socket. It stays after the node's end, so that programs still find its group.
func (d *Dir) listen(mode fs.FileMode) (net.Listener, error) {
	dir, err := os.Open(d.Path())
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	// The file gets the mode of the descriptor, less the umask. So it is never open to all.
	private := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		closed := raw.Control(func(fd uintptr) { err = unix.Fchmod(int(fd), 0o600) })
		return errors.Join(closed, err)
	}}
	path := fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), Name) // the real path may be too long for a socket
	ln, err := private.Listen(context.Background(), "unix", path)
	if err != nil {
		return nil, err
	}
	ln.(*net.UnixListener).SetUnlinkOnClose(false)
	if err := os.Chmod(path, mode); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}

// Admits reports whether a client is a user of one of this user's containers, and has connected to the socket for
// [Group]. The kernel has then checked its groups.
func (d *Dir) Admits(conn net.Conn, peer *unix.Ucred) bool {
	if !isShared(conn) {
		return false
	}
	ids := d.ids()
	isSubordinate := ids != nil && slices.ContainsFunc(ids.UIDs, func(r container.IDRange) bool { return contains(r, peer.Uid) })
	return isSubordinate && isInOwnNamespace(peer.Pid)
}

// isInOwnNamespace reports whether a process with another user ID is in a user namespace that this user has
// created. Its ID does not tell, because /etc/subuid may give it to other users too. But the kernel shows
// the namespace only to its owner: see "Ptrace access mode checking" in ptrace(2).
func isInOwnNamespace(pid int32) bool {
	_, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/user", pid))
	return err == nil
}
