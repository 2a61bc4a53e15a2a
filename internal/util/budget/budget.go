// Package budget decides whether this process can afford a connection on behalf of others. It keeps
// descriptors and memory for the process's own work, and counts what it refuses.
//
// The kernel gives out the lowest free descriptor, so a new descriptor's number tells that all lower
// ones are in use. The highest numbers are the reserve: a connection that gets one is refused. So nothing
// has to be given back, and a changed limit counts at once.
//
// The buffers of all connections, in the kernel, in gVisor and in proxies, share one budget for memory: see [Buffer].
//
// The state belongs to the process, as its limits do. All functions are safe for concurrent use.
package budget

import (
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"time"
)

// A Use is a purpose for which others make the process open descriptors.
type Use uint8

// The uses. Those further down are refused later, so that a crowd of clients cuts off neither the
// tasks, nor the swarm, nor the user.
const (
	Published Use = iota // clients of published ports
	Proxy                // proxies, forwards, exposed programs and proxied VIPs
	Egress               // connections and flows of tasks to the outside
	Metrics              // clients of the port of metrics
	DNS                  // queries over TCP, and those that go upstream
	Swarm                // gossip, and the managers' port: nodes, guests and relays
	Task                 // the start of a task
	API                  // the node's socket

	numUses
)

var uses = [numUses]struct {
	name     string
	quarters int  // of the reserve, which the use must leave free
	buffered bool // its connections take much memory
}{
	Published: {"published", 4, true},
	Proxy:     {"proxy", 4, true},
	Egress:    {"egress", 3, true},
	Metrics:   {"metrics", 3, false},
	DNS:       {"dns", 2, false},
	Swarm:     {"swarm", 2, false},
	Task:      {"task", 2, false},
	API:       {"api", 1, false},
}

const (
	// maxReserve limits the reserve, which is a quarter of the descriptors.
	maxReserve = 4096
	// recently is how long a refusal counts as a present shortage.
	recently = 15 * time.Second
)

// Errors of a refusal. They match [syscall.EMFILE] and [syscall.ENOMEM].
var (
	ErrDescriptors = fmt.Errorf("the node is short of descriptors: %w", syscall.EMFILE)
	ErrMemory      = fmt.Errorf("the node is short of memory for connections: %w", syscall.ENOMEM)
)

var (
	refused [numUses]atomic.Uint64
	// The last refusals; nil: none.
	lastForDescriptors, lastForMemory atomic.Pointer[refusal]
)

type refusal struct {
	at             time.Time
	maxDescriptors int
}

func (r *refusal) isRecent() bool { return r != nil && time.Since(r.at) < recently }

// Limit returns the lowest number of a descriptor that u may not have.
func (u Use) Limit() int {
	limit := MaxDescriptors()
	return limit - min(limit/4, maxReserve)*uses[u].quarters/4
}

// AdmitFD returns [ErrDescriptors] or [ErrMemory] if the caller must close a descriptor that it
// has just opened for u. It counts the refusal.
func (u Use) AdmitFD(fd int) error {
	if fd >= u.Limit() {
		return u.refuse(ErrDescriptors, &lastForDescriptors)
	}
	return u.AdmitMemory()
}

// AdmitShare returns [ErrDescriptors] if held, the number that u would have, is more than half of all. It is
// for a use that goes further into the reserve than others, and could otherwise leave them nothing.
func (u Use) AdmitShare(held int) error {
	if held > MaxDescriptors()/2 {
		return u.refuse(ErrDescriptors, &lastForDescriptors)
	}
	return nil
}

// AdmitNext is [Use.AdmitFD] for the next descriptor that the process would get.
func (u Use) AdmitNext() error {
	next, err := os.Open(os.DevNull)
	if IsShortage(err) {
		return u.refuse(ErrDescriptors, &lastForDescriptors)
	}
	if err != nil {
		return u.AdmitMemory()
	}
	defer next.Close()
	return u.AdmitFD(int(next.Fd()))
}

// AdmitMemory is [Use.AdmitFD] for a connection without a descriptor.
func (u Use) AdmitMemory() error {
	if uses[u].buffered && MemoryShort() {
		return u.refuse(ErrMemory, &lastForMemory)
	}
	return nil
}

// Admit is [Use.AdmitFD] for a new connection.
func (u Use) Admit(c net.Conn) error {
	if socket, ok := c.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			return u.control("", "", raw)
		}
	}
	return u.AdmitMemory()
}

// Dialer returns a dialer whose sockets have to be admitted.
func (u Use) Dialer() *net.Dialer { return &net.Dialer{Control: u.control} }

func (u Use) control(_, _ string, raw syscall.RawConn) (err error) {
	_ = raw.Control(func(fd uintptr) { err = u.AdmitFD(int(fd)) }) // a closed socket takes nothing
	return err
}

func (u Use) refuse(err error, last *atomic.Pointer[refusal]) error {
	refused[u].Add(1)
	last.Store(&refusal{time.Now(), MaxDescriptors()})
	select {
	case refusals <- err:
	default:
	}
	return err
}

// refusals holds the reason of a refusal that nobody has read yet.
var refusals = make(chan error, 1)

// Refusals returns a channel that has the reason of a refusal, if there was one since the last read.
func Refusals() <-chan error { return refusals }

// Refused returns the number of refusals by the names of their uses, without zeros.
func Refused() map[string]uint64 {
	counts := make(map[string]uint64)
	for u := range refused {
		if n := refused[u].Load(); n > 0 {
			counts[uses[u].name] = n
		}
	}
	return counts
}

// RefusedRecently reports for the lack of what the process has refused something in the last 15 seconds.
// A refusal at a lower limit of descriptors does not count.
func RefusedRecently() (descriptors, memory bool) {
	last := lastForDescriptors.Load()
	return last.isRecent() && last.maxDescriptors >= MaxDescriptors(), lastForMemory.Load().isRecent()
}

// IsShortage reports whether err is a lack of descriptors, memory or processes, which passes. EAGAIN is
// what fork returns at a limit of processes. A full disk is not among them.
func IsShortage(err error) bool {
	for _, errno := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.EAGAIN} {
		if errors.Is(err, errno) {
			return true
		}
	}
	return false
}
