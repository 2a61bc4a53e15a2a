package lab

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// TB is the part of testing.TB that a lab uses. Fatalf must not return.
type TB interface {
	Helper()
	Fatalf(format string, args ...any)
	Logf(format string, args ...any)
	Cleanup(func())
}

// A Lab is a set of hosts and the links between them.
type Lab struct {
	tb TB

	mu    sync.Mutex
	hosts map[string]*Host
}

// New returns an empty lab, which tb.Cleanup removes. Call [Enter] or [Main] first.
func New(tb TB) *Lab {
	tb.Helper()
	if os.Getenv(insideEnv) == "" {
		tb.Fatalf("lab.New outside the lab: call lab.Main(m) in TestMain, or lab.Enter() first in main")
	}
	return &Lab{tb: tb, hosts: make(map[string]*Host)}
}

// Cleanup registers fn to be called when the lab is removed, in reverse order.
func (l *Lab) Cleanup(fn func()) { l.tb.Cleanup(fn) }

// A Host is one network namespace, which simulates a machine. Its methods are safe for
// concurrent use unless they say otherwise.
type Host struct {
	name  string
	tb    TB
	ns    *os.File
	nl    *netlink.Handle
	spawn chan func()   // functions to run on the host's own thread
	stop  chan struct{} // closed to end that thread
	ended chan struct{} // closed when that thread has ended
}

// Host creates a namespace with its loopback device up. The name appears in messages
// only, and must be unique in this lab.
func (l *Lab) Host(name string) *Host {
	l.tb.Helper()
	return l.addHost(name, func() error { return unix.Unshare(unix.CLONE_NEWNET) })
}

// HostOf is like [Lab.Host] for the network namespace of a process that was started in the lab.
func (l *Lab) HostOf(name string, pid int) *Host {
	l.tb.Helper()
	return l.addHost(name, func() error {
		ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
		if err != nil {
			return err
		}
		defer ns.Close()
		return setns(ns)
	})
}

// addHost adds the host in whose namespace enter leaves the calling thread.
func (l *Lab) addHost(name string, enter func() error) *Host {
	l.tb.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.hosts[name] != nil {
		l.tb.Fatalf("lab: host %q exists already", name)
	}
	h := &Host{
		name: name, tb: l.tb,
		spawn: make(chan func()), stop: make(chan struct{}), ended: make(chan struct{}),
	}
	ready := make(chan error)
	go func() {
		defer close(h.ended)
		h.thread(enter, ready)
	}()
	if err := <-ready; err != nil {
		l.tb.Fatalf("lab: host %q: %v", name, err)
	}
	l.tb.Cleanup(func() {
		close(h.stop)
		<-h.ended
		h.nl.Close()
		h.ns.Close()
	})
	err := h.Do(func() (err error) {
		h.nl, err = netlink.NewHandle(unix.NETLINK_ROUTE)
		return err
	})
	if err != nil {
		l.tb.Fatalf("lab: host %q: netlink: %v", name, err)
	}
	h.Up("lo")
	l.hosts[name] = h
	return h
}

// thread enters the namespace and then starts the host's processes. It has an OS thread of
// its own, because Pdeathsig is tied to the thread that forked: when this thread ends, by
// Cleanup or because the program died, the kernel kills the processes.
func (h *Host) thread(enter func() error, ready chan<- error) {
	runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
	if unix.Gettid() == unix.Getpid() {
		// This is the main thread. It cannot end, and /proc/self shows its namespaces as
		// those of the process. Use another thread.
		done := make(chan struct{})
		go func() { h.thread(enter, ready); close(done) }()
		<-done
		runtime.UnlockOSThread()
		return
	}
	err := enter()
	if err == nil {
		h.ns, err = os.Open(fmt.Sprintf("/proc/self/task/%d/ns/net", unix.Gettid()))
	}
	ready <- err
	for {
		select {
		case fn := <-h.spawn:
			fn()
		case <-h.stop:
			return
		}
	}
}

// Name returns the host's name.
func (h *Host) Name() string { return h.name }

// Do runs fn in the host's namespace, on the calling goroutine, and returns its error.
// Sockets, TUN devices and processes that fn creates belong to the namespace; goroutines
// that it starts do not. Calls may nest.
func (h *Host) Do(fn func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	old, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return fmt.Errorf("lab: own namespace: %w", err)
	}
	defer old.Close()
	if err := setns(h.ns); err != nil {
		return fmt.Errorf("lab: enter %s: %w", h.name, err)
	}
	defer func() {
		if err := setns(old); err != nil {
			// Any goroutine could run on this thread, in the wrong namespace.
			panic("lab: leave " + h.name + ": " + err.Error())
		}
	}()
	return fn()
}

func setns(ns *os.File) error { return unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET) }

// Netlink returns a route netlink handle of the namespace, for settings that this package
// has no method for. It is closed with the lab.
func (h *Host) Netlink() *netlink.Handle { return h.nl }

// Sysctl sets a network sysctl of the namespace, named as in sysctl(8):
// "net.ipv4.tcp_congestion_control".
func (h *Host) Sysctl(name, value string) {
	h.tb.Helper()
	path := "/proc/sys/" + strings.ReplaceAll(name, ".", "/")
	err := h.Do(func() error { return os.WriteFile(path, []byte(value), 0) })
	if err != nil {
		h.tb.Fatalf("lab: %s: sysctl %s=%s: %v", h.name, name, value, err)
	}
}
