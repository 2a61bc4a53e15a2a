package container

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
	"kernel.org/pub/linux/libs/security/libcap/psx"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
)

// The kernel honours NET_RAW and NET_ADMIN only in the user namespace that owns the network namespace. So a container's
// network belongs to the user namespace of its commands, not to that of the shim. Containers that share the network
// share this user namespace too.

// EnterNewNetwork creates the user namespace for a container's commands with a network namespace, and moves this process
// into that network. ids is nil for a container with one user ID. It calls mount, which is [Root.Mount], on a thread
// that is there already, so that /sys shows the network.
func EnterNewNetwork(ids *IDs, mount func() error) error {
	network, err := newNamespace(ids, unix.CLONE_NEWNET, "net")
	if err != nil {
		return err
	}
	defer network.Close()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Setns(int(network.Fd()), unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("enter the container's network namespace: %w", err)
	}
	if err := mount(); err != nil {
		return err
	}
	// With cgo, psx finds the other threads in /proc. Before the mount that is the machine's, which has other process IDs.
	if _, _, errno := psx.Syscall3(unix.SYS_SETNS, network.Fd(), unix.CLONE_NEWNET, 0); errno != 0 {
		return fmt.Errorf("enter the container's network namespace in all threads: %w", errno)
	}
	return nil
}

// newNamespace creates a user namespace for a container's commands, and further namespaces for flags. It returns the namespace
// that is called name in /proc/PID/ns.
func newNamespace(ids *IDs, flags uintptr, name string) (*os.File, error) {
	l := launch.New("/")
	l.Call("wait", unix.SYS_PPOLL, 0, 0, 0, 0, 0)
	program, err := l.File()
	if err != nil {
		return nil, err
	}
	defer program.Close()
	pidfd := -1
	cmd := exec.Command(descriptorPath(program))
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER | vfork | flags, PidFD: &pidfd}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("make the namespaces of the container's commands: %w (see \"ovnd doctor\")", err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // killed
		_ = unix.Close(pidfd)
	}()
	pid := proctree.OfPIDFD(pidfd) // /proc may still be the machine's, which has other process IDs
	if pid == 0 {
		return nil, errors.New("/proc does not show the process that holds the container's new namespace")
	}
	dir := proctree.Dir(pid)
	if err := writeIDFiles(dir, commandIDs(ids)); err != nil {
		return nil, fmt.Errorf("map the IDs of the container's commands: %w", err)
	}
	return os.Open(dir + "/ns/" + name)
}

// commandIDs returns the files that make this process's user the root of a new user namespace, with ids if they are not nil.
func commandIDs(ids *IDs) []idFile {
	if ids == nil {
		return Identity{}.idFiles(os.Geteuid(), os.Getegid())
	}
	return []idFile{{"uid_map", sameIDs(ids.UIDs)}, {"gid_map", sameIDs(ids.GIDs)}}
}

// networkOwner returns the user namespace that EnterNewNetwork has created for this process's network. It returns nil for
// the network of the machine, of a command, and of a container that an older version has started.
func networkOwner() (*os.File, error) {
	network, err := os.Open("/proc/self/ns/net")
	if err != nil {
		return nil, err
	}
	defer network.Close()
	owner, err := ownerOf(network)
	if errors.Is(err, unix.EPERM) { // it is outside of this process's user namespace
		return nil, nil
	}
	if err == nil && inode.SameFile(descriptorPath(owner), "/proc/self/ns/user") {
		return nil, owner.Close()
	}
	return owner, err
}

// ownerOf returns the user namespace that owns a namespace.
func ownerOf(namespace *os.File) (*os.File, error) {
	fd, err := unix.IoctlRetInt(int(namespace.Fd()), unix.NS_GET_USERNS)
	if err != nil {
		return nil, fmt.Errorf("find the owner of %s: %w", namespace.Name(), err)
	}
	return os.NewFile(uintptr(fd), "user namespace"), nil
}
