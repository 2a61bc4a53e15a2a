package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/sandbox/container"
)

// ErrRunning reports that another process runs the node of this state folder.
var ErrRunning = errors.New("a node is already running")

// lockFile in the state folder is locked while a node runs there.
const lockFile = "lock"

// folders are the node's folders while it runs, locked against a second node.
type folders struct {
	Paths
	lock *os.File
}

// openFolders creates the node's folders and locks them. The kernel releases the
// lock when the process ends.
func openFolders(p Paths) (*folders, error) {
	if err := p.Prepare(); err != nil {
		return nil, err
	}
	lock, err := os.OpenFile(filepath.Join(p.StateDir, lockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("state folder %s: %w: choose another with --state-dir", p.StateDir, err)
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = lock.Close() // only read from
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, runningError(p)
		}
		return nil, fmt.Errorf("state folder %s: cannot be locked: %w", p.StateDir, err)
	}
	f := &folders{Paths: p, lock: lock}
	if err := errors.Join(lock.Truncate(0), f.sign(), saveMachine(p)); err != nil {
		f.close()
		return nil, fmt.Errorf("state folder %s: %w", p.StateDir, err)
	}
	return f, nil
}

// runningError returns an error that names the node which has locked the folders.
func runningError(p Paths) error {
	if other := p.OtherMachine(); other != "" {
		return fmt.Errorf("%w on another machine, %s, with the same state folder %s: give this machine a folder of its own with --state-dir", ErrRunning, other, p.StateDir)
	}
	pid, _ := lockHolder(p.StateDir)
	return fmt.Errorf("%w in state folder %s (pid %s): stop it with \"ovnd down\", or choose another folder with --state-dir", ErrRunning, p.StateDir, pid)
}

// sign writes the process ID and the folder of the sockets into the lock file.
func (f *folders) sign() error {
	_, err := fmt.Fprintf(f.lock, "%d\n%s\n", os.Getpid(), f.RuntimeDir)
	return err
}

// lockHolder reads the lock file of a state folder. It is empty after a node has
// stopped. After a crash it names the last node, so that the next one uses the
// same folder for its sockets, where the sandboxes expect them.
func lockHolder(stateDir string) (pid, runtimeDir string) {
	data, _ := os.ReadFile(filepath.Join(stateDir, lockFile)) // none: no node has run here
	pid, rest, _ := strings.Cut(string(data), "\n")
	return pid, strings.TrimSpace(rest)
}

// Holder returns a pidfd of the process that runs the node of these folders, even
// if its sockets are gone. The caller closes it. The error wraps [os.ErrNotExist]
// if no node runs.
func (p Paths) Holder() (pidfd int, err error) {
	text, _ := lockHolder(p.StateDir)
	pid, err := strconv.Atoi(text)
	if err != nil || pid <= 0 {
		return -1, fmt.Errorf("no node runs in state folder %s: %w", p.StateDir, os.ErrNotExist)
	}
	if pidfd, err = unix.PidfdOpen(pid, 0); err != nil {
		return -1, fmt.Errorf("process %d, the node of state folder %s: %w", pid, p.StateDir, os.ErrNotExist)
	}
	// Check the lock after opening the process: before, another process could have got
	// its PID.
	if !holdsLock(pid, filepath.Join(p.StateDir, lockFile)) {
		return -1, errors.Join(fmt.Errorf("no node runs in state folder %s: %w", p.StateDir, os.ErrNotExist), unix.Close(pidfd))
	}
	return pidfd, nil
}

// holdsLock reports whether the file at path is locked and the process has it
// open.
func holdsLock(pid int, path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }()
	if err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB); !errors.Is(err, unix.EWOULDBLOCK) {
		return false
	}
	want, err := f.Stat()
	if err != nil {
		return false
	}
	open, _ := filepath.Glob(filepath.Join("/proc", strconv.Itoa(pid), "fd", "*"))
	for _, fd := range open {
		if got, err := os.Stat(fd); err == nil && os.SameFile(got, want) {
			return true
		}
	}
	return false
}

func (f *folders) close() {
	_ = f.lock.Truncate(0)
	_ = f.lock.Close()
}

// isOwn reports whether dir is a folder of this user.
func isOwn(dir string) bool {
	info, err := os.Stat(dir)
	if err != nil || !info.IsDir() {
		return false
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(st.Uid) == os.Geteuid()
}

// privateDir creates dir with mode 0700, or checks that no other user may enter it.
func privateDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("folder %s: %w: choose another with --state-dir", dir, err)
	}
	info, err := os.Stat(dir)
	if err != nil {
		return fmt.Errorf("folder %s: %w", dir, err)
	}
	if st, ok := info.Sys().(*syscall.Stat_t); ok && int(st.Uid) != os.Geteuid() {
		return fmt.Errorf("folder %s belongs to user %d: choose another with --state-dir", dir, st.Uid)
	}
	if info.Mode().Perm()&0o077 == 0 {
		return nil
	}
	// Do not change the mode of a folder with other contents (/tmp, a home): that would
	// break other programs.
	if entries, err := os.ReadDir(dir); err != nil || len(entries) > 0 {
		return fmt.Errorf("folder %s is open to other users and not empty: chmod 700 it, or choose another with --state-dir", dir)
	}
	return os.Chmod(dir, 0o700)
}

// installationID reads the ID in a file, or generates one and writes it.
func installationID(path string) (string, error) {
	data, err := os.ReadFile(path)
	if err == nil && len(data) > 0 {
		return strings.TrimSpace(string(data)), nil
	}
	id := randomID()[:32]
	if err := os.WriteFile(path, []byte(id+"\n"), 0o600); err != nil {
		return "", fmt.Errorf("state folder: %w", err)
	}
	return id, nil
}

// imageDir returns the folder for images. Below Config.ImageDir it is a folder of the
// node's own, because nodes of several machines may share a state folder or image
// folder.
func (n *Node) imageDir() string {
	if n.cfg.ImageDir == "" {
		return n.stateDir
	}
	return filepath.Join(n.cfg.ImageDir, "ovnd-"+n.installation[:12])
}

// ownImageDir creates the node's folder below Config.ImageDir, or checks that it belongs to
// this user. Others may enter folders such as /var/tmp.
func ownImageDir(dir string) error {
	err := os.MkdirAll(filepath.Dir(dir), 0o755)
	if err == nil {
		err = os.Mkdir(dir, 0o700)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("--image-dir: %w", err)
	}
	info, err := os.Lstat(dir)
	if err != nil {
		return fmt.Errorf("--image-dir: %w", err)
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !info.IsDir() || !ok || int(st.Uid) != os.Geteuid() {
		return fmt.Errorf("--image-dir: %s is not a folder of this user: remove it, or choose another --image-dir", dir)
	}
	return os.Chmod(dir, 0o700)
}

// removeEphemeral removes the state of an ephemeral node, including files that belong
// to other users of its containers.
func (n *Node) removeEphemeral() error {
	var users image.Users
	if ids, err := container.FindIDs(); err == nil {
		users = ids
	}
	err := image.RemoveTreeOf(users, n.paths.ephemeralDir())
	if n.cfg.Ephemeral && n.cfg.ImageDir != "" && n.installation != "" { // not at the start
		err = errors.Join(err, image.RemoveTreeOf(users, n.imageDir()))
	}
	return err
}
