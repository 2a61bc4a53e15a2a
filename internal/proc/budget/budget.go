// Package budget is admission control: it decides whether this process can afford another connection on behalf of
// others. It keeps descriptors and memory for the process's own work, and counts the connections that it refuses.
//
//	budget.go   admission, and the reserve of descriptors
//	memory.go   the rules by which connections share the memory
//	buffer.go   the account of one buffer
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

/* The reserve of descriptors

Clients of a published port could use up all descriptors of the process. The node's own work would then fail: a
message from a task's shim, for example, would lose the descriptors that it carries. So a quarter of the limit of
open files, and at most 4,096 descriptors, is a reserve. Each use must leave a part of the reserve free, and the
node therefore refuses outside clients first and its own API last:

	use                must leave free     is refused from this descriptor on, at a limit of 1,024
	Published, Proxy   the whole reserve   768
	Egress, Metrics    three quarters      832
	DNS, Swarm, Task   half                896
	API                a quarter           960

A connection with both ends on this machine takes two descriptors, so that limit serves about 300 clients.

The package does not count descriptors, because a counter would have to see every open and close in the process.
The kernel gives out the lowest free number, so a new descriptor's number proves that all lower ones are in use. The
caller opens or accepts first, asks whether it may keep that number, and closes the descriptor if not. Nothing has
to be given back, and a limit that prlimit(1) has changed applies at once.

A use that may go further into the reserve could take every descriptor from the uses before it. So some have a
share of the limit of open files as well:

	outbound TCP connections                      half          Use.AdmitShare
	outbound UDP flows                            a quarter     package netstack; a new flow evicts an old one
	unauthenticated connections of one protocol   a sixteenth   serving.Gate; a new connection evicts an old one

A shortage of memory refuses only Published, Proxy and Egress, whose connections have large buffers. */

// A Use is a kind of client on whose behalf the process opens descriptors.
type Use uint8

// The uses. The later ones in this list are refused last, so that a crowd of clients cuts off neither the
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
	// recently is how long a refusal counts as a current shortage.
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

// Limit returns the lowest descriptor number that is refused for u.
func (u Use) Limit() int {
	limit := MaxDescriptors()
	reserve := min(limit/4, maxReserve)
	return limit - reserve*uses[u].quarters/4
}

// PortSockets counts the sockets of the published ports of this process.
var PortSockets atomic.Int64

// MaxPortSockets returns how many sockets the published ports of a node may have at a limit of open files: two
// thirds of the descriptors that [Published] may use, so that a third remains for the ports' clients.
func MaxPortSockets(descriptors int) int {
	const most = 32 << 10 // any node of the swarm can announce any number of ports
	return min((descriptors-min(descriptors/4, maxReserve))*2/3, most)
}

// AdmitFD returns [ErrDescriptors] or [ErrMemory] if the caller must close a descriptor that it
// has just opened for u. It counts the refusal.
func (u Use) AdmitFD(fd int) error {
	if fd >= u.Limit() {
		return u.refuse(ErrDescriptors, &lastForDescriptors)
	}
	return u.AdmitMemory()
}

// AdmitShare returns [ErrDescriptors] if held, the number of descriptors that u would have, is more than half of
// the limit of open files. Without this check, one task that leaks outbound connections would close every published
// port, because [Egress] may go further into the reserve than [Published].
func (u Use) AdmitShare(held int) error {
	if held > MaxDescriptors()/2 {
		return u.refuse(ErrDescriptors, &lastForDescriptors)
	}
	return nil
}

// AdmitNext is [Use.AdmitFD] for a caller that has no descriptor to show. It opens a file to learn the number that
// the process would get next.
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

// refusals holds the reason for the latest refusal until somebody reads it.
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

// RefusedRecently reports whether the process has refused anything in the last 15 seconds for lack of descriptors,
// and for lack of memory. A refused minimum size of a buffer counts too. A refusal no longer counts for descriptors once the
// user has raised the limit of open files.
func RefusedRecently() (descriptors, memory bool) {
	last := lastForDescriptors.Load()
	return last.isRecent() && last.maxDescriptors >= MaxDescriptors(), lastForMemory.Load().isRecent()
}

// IsShortage reports whether err is a temporary lack of descriptors, memory or processes. fork returns EAGAIN at a
// limit of processes. A full disk does not count as a shortage.
func IsShortage(err error) bool {
	for _, errno := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.EAGAIN} {
		if errors.Is(err, errno) {
			return true
		}
	}
	return false
}
