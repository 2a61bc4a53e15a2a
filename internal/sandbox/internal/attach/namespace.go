package attach

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
)

// A Namespace is the network namespace of other processes, for example of a container.
// Attach connects it from outside: only the devices and sockets are created in it.
type Namespace struct {
	// Servers are the name servers of programs in the namespace, in order. While
	// attached, ovnd's resolver answers in their place. Empty: programs have to be
	// configured to use the resolver.
	Servers []netip.Addr
	// OwnServers means that Servers belong to the container, such as the resolver of
	// its engine. They are then asked for names that the networks do not know, instead
	// of the machine's name servers.
	OwnServers bool
	// OwnGateway means that the container's engine provides the default route. The
	// interface of ovnd's gateway then stays down.
	OwnGateway bool
	// Device is the name of the first network's interface; empty: ovnd0.
	Device string
	// OneContainer means that a container is about to start there. Attach then ends
	// with the container's first process.
	OneContainer bool
	// Resolver is the loopback address of ovnd's resolver in the namespace. Attach sets
	// it.
	Resolver netip.Addr

	net, user *os.File // user: nil if it is that of this process
	pid       int      // of process, in a ContainerNamespace
	process   *os.File // pidfd; the attachment ends with this process; nil: see path
	path      string   // the attachment ends when this file is removed
}

// checkInterval is the time between two checks whether the file of a namespace still
// exists.
const checkInterval = time.Second

// firstProcessTimeout limits the search for a container's first process.
const firstProcessTimeout = time.Minute

// ProcessNamespace returns the network namespace of a process. See sandbox.ProcessNamespace.
func ProcessNamespace(pid int) (*Namespace, error) {
	pidfd, err := unix.PidfdOpen(pid, 0)
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) {
		return nil, fmt.Errorf("there is no process %d", pid)
	}
	if err != nil {
		return nil, fmt.Errorf("process %d: %w", pid, err)
	}
	proc := filepath.Join("/proc", strconv.Itoa(pid))
	n, err := NamespaceAt(filepath.Join(proc, "ns/net"))
	if err != nil {
		_ = unix.Close(pidfd)
		return nil, err
	}
	n.process, n.path = os.NewFile(uintptr(pidfd), "process "+strconv.Itoa(pid)), ""
	conf := filepath.Join(proc, "root", hostResolvConf)
	n.Servers, n.OwnServers = nameServers(conf), !inode.SameFile(conf, hostResolvConf)
	return n, nil
}

// NamespaceAt returns the network namespace of a file, such as /run/netns/NAME. See
// sandbox.NamespaceAt.
func NamespaceAt(path string) (*Namespace, error) {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrPermission) {
		return nil, fmt.Errorf("%w: its container has to run as this user", err)
	}
	if err != nil {
		return nil, err
	}
	n := &Namespace{net: f, path: path, Servers: nameServers(hostResolvConf)}
	if err := n.findOwner(); err != nil {
		n.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return n, nil
}

// ContainerNamespace returns the network namespace of f, and takes over f. See
// sandbox.ContainerNamespace.
func ContainerNamespace(f *os.File) (*Namespace, error) {
	n := &Namespace{net: f}
	err := n.findOwner()
	if err == nil {
		n.process, n.pid, err = firstProcess(f, func(string) bool { return true })
	}
	if err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

// hasOwnRoot reports whether a process has another root directory than this one. That is
// so for processes of containers, but not for plugins that an engine runs for them.
func hasOwnRoot(proc string) bool {
	root, err := os.Stat(filepath.Join(proc, "root"))
	if err != nil {
		return false
	}
	own, err := os.Stat("/")
	return err == nil && !os.SameFile(root, own)
}

// firstProcess returns the process with the lowest PID in a network namespace, among
// those whose directory in /proc is accepted.
func firstProcess(netns *os.File, accept func(proc string) bool) (pidfd *os.File, first int, err error) {
	all, err := procfs.AllProcs()
	if err != nil {
		return nil, 0, err
	}
	for _, p := range all {
		if first != 0 && p.PID > first {
			continue
		}
		proc := filepath.Join("/proc", strconv.Itoa(p.PID))
		if same, err := sameFile(netns, filepath.Join(proc, "ns/net")); err == nil && same && accept(proc) {
			first = p.PID
		}
	}
	if first == 0 {
		return nil, 0, errors.New("no process of this user is in the container's network")
	}
	fd, err := unix.PidfdOpen(first, 0)
	if err != nil {
		return nil, 0, fmt.Errorf("process %d: %w", first, err)
	}
	return os.NewFile(uintptr(fd), "process "+strconv.Itoa(first)), first, nil
}

// findOwner opens the user namespace that owns the network namespace.
func (n *Namespace) findOwner() error {
	if same, err := sameFile(n.net, "/proc/self/ns/net"); err != nil || same {
		return errors.Join(err, errors.New("this is the machine's own network: start the container with another network"))
	}
	fd, err := unix.IoctlRetInt(int(n.net.Fd()), unix.NS_GET_USERNS)
	switch {
	case errors.Is(err, unix.EPERM):
		return errors.New("the network belongs to another user: run this command as the container's user")
	case err != nil:
		return fmt.Errorf("not a network namespace: %w", err)
	}
	n.user = os.NewFile(uintptr(fd), "user namespace")
	if same, err := sameFile(n.user, "/proc/self/ns/user"); err != nil || !same {
		return err
	}
	_ = n.user.Close()
	n.user = nil
	return nil
}

const hostResolvConf = "/etc/resolv.conf"

func sameFile(f *os.File, path string) (bool, error) {
	own, err := f.Stat()
	if err != nil {
		return false, err
	}
	other, err := os.Stat(path)
	return err == nil && os.SameFile(own, other), err
}

// nameServers reads a resolv.conf like the C library. Without the file, or without a
// server in it, programs use the loopback address.
func nameServers(path string) []netip.Addr {
	file, _ := os.ReadFile(path)
	var servers []netip.Addr
	for line := range strings.Lines(string(file)) {
		w := strings.Fields(line)
		if len(w) < 2 || w[0] != "nameserver" || len(servers) == protocol.MaxServers {
			continue
		}
		if a, err := netip.ParseAddr(w[1]); err == nil {
			servers = append(servers, a.Unmap())
		}
	}
	if len(servers) == 0 {
		servers = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})}
	}
	return servers
}

// Close closes the namespace's files. It does not affect a running attachment.
func (n *Namespace) Close() {
	for _, f := range n.files() {
		_ = f.Close()
	}
}

func (n *Namespace) files() []*os.File {
	return slices.DeleteFunc([]*os.File{n.net, n.user, n.process}, func(f *os.File) bool { return f == nil })
}

// ended returns a channel that is closed when the process has ended, or the file has
// been removed. The caller cancels ctx.
func (n *Namespace) ended(ctx context.Context) <-chan struct{} {
	done := make(chan struct{})
	process := n.process
	go func() {
		defer close(done)
		for began := time.Now(); ctx.Err() == nil; backoff.Sleep(ctx, checkInterval) {
			if process == nil && n.OneContainer && time.Since(began) < firstProcessTimeout {
				process, _, _ = firstProcess(n.net, hasOwnRoot) // none yet
			}
			if process != nil && waitReadable(ctx, process) {
				return
			}
			same, err := sameFile(n.net, n.path)
			unchanged := err == nil && same
			if process == nil && !unchanged {
				return
			}
		}
	}()
	return done
}

// waitReadable waits until f is readable, which a pidfd is when its process has ended.
// It returns false if ctx ends first.
func waitReadable(ctx context.Context, f *os.File) bool {
	wake, stop, err := os.Pipe()
	if err != nil {
		return false
	}
	defer func() { _ = wake.Close() }()
	defer context.AfterFunc(ctx, func() { _ = stop.Close() })()
	fds := []unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLIN}, {Fd: int32(wake.Fd())}}
	for {
		_, err := unix.Poll(fds, -1)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		return err == nil && fds[0].Revents != 0
	}
}
