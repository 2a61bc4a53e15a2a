// Package datagram moves UDP datagrams between sockets and network stacks in batches, with their DSCP and ECN.
//
//	socket ── poller ──┐                    ┌── sendmmsg ── socket
//	                   ├─ Receiver ─ Batch ─┤
//	switch ── worker ──┘                    └── super-packets ── switch
//
// The goroutine that reads datagrams passes them to their [Receiver], which adds them to that goroutine's [Batch]. Then
// the goroutine flushes the batch. On Linux a flow therefore needs neither a goroutine nor a buffer, and one system
// call moves many datagrams. On other systems each socket has a goroutine, and DSCP and ECN are lost.
package datagram

import (
	"io"
	"iter"
	"net/netip"
	"slices"
	"syscall"

	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/udp/gso"
)

// MaxSize4 is the largest UDP payload in IPv4, in bytes.
const MaxSize4 = 65507

// A Run is consecutive datagrams of one flow. All have Size bytes, except that the last may be shorter. A run
// without data is one empty datagram.
type Run struct {
	Data []byte
	Size int
	TOS  uint8 // DSCP and ECN
}

// One returns the run of a single datagram without DSCP or ECN.
func One(b []byte) Run { return Run{Data: b, Size: len(b)} }

// Count returns the number of datagrams.
func (r Run) Count() int {
	if len(r.Data) <= r.Size {
		return 1
	}
	return (len(r.Data) + r.Size - 1) / r.Size
}

// Split returns the run in pieces of at most n datagrams.
func (r Run) Split(n int) iter.Seq[Run] {
	return func(yield func(Run) bool) {
		if len(r.Data) == 0 {
			yield(r)
			return
		}
		for data := range slices.Chunk(r.Data, n*r.Size) {
			if !yield(Run{data, min(r.Size, len(data)), r.TOS}) {
				return
			}
		}
	}
}

// A Route has the peer of a socket, and the local address to which that peer sends. Answers must come from that address.
type Route struct {
	Peer  netip.AddrPort
	Local gso.Source // the zero value leaves the choice to the system
}

// A Sender sends the runs of a [Batch]. It must not wait for long, because the batch has other flows.
type Sender interface {
	// SendRuns sends list[0], which is for this sender. It also sends as many of the next runs as can share its
	// system call, and returns the number of runs that it has handled.
	SendRuns(list []Queued) int
}

// A Receiver gets the datagrams of a flow.
type Receiver interface {
	// Receive may add r to out, which the caller flushes. It must not block, or keep r.
	Receive(out *Batch, r Run)
}

// A Listener gets the datagrams and the errors of an [End].
type Listener interface {
	Receiver
	// Fail gets the asynchronous errors, such as ICMP errors.
	Fail(err error)
}

// An End is a connection to one peer.
type End interface {
	Sender
	io.Closer
	// Listen starts passing the peer's datagrams to l. A few datagrams may still arrive after Close.
	Listen(l Listener)
}

// EndOf returns the End of a connection whose Read returns one datagram. The End owns c.
func EndOf(c io.ReadWriteCloser) End {
	if provider, ok := c.(interface{ End() End }); ok {
		if end := provider.End(); end != nil {
			return end
		}
	}
	if end := socketEnd(c); end != nil {
		return end
	}
	return &plainEnd{ReadWriteCloser: c}
}

// IsICMP reports whether err is an ICMP error about one datagram, after which other datagrams may still pass.
func IsICMP(err error) bool {
	return err != nil && (neterr.Is(err, syscall.ECONNREFUSED) || neterr.Is(err, syscall.EMSGSIZE))
}

// IsUnreachable reports whether err says that there is no route to the peer.
func IsUnreachable(err error) bool {
	return neterr.Is(err, syscall.EHOSTUNREACH) || neterr.Is(err, syscall.ENETUNREACH)
}

// A plainEnd reads and writes one datagram at a time.
type plainEnd struct {
	io.ReadWriteCloser
	listener Listener
}

func (e *plainEnd) Listen(l Listener) {
	e.listener = l
	go func() {
		in := budget.LazyDatagrams(e.ReadWriteCloser)
		defer in.Release()
		for {
			b, err := in.Next()
			if err == nil {
				Deliver(l, One(b))
			} else if l.Fail(err); !IsICMP(err) {
				return
			}
		}
	}()
}

func (e *plainEnd) SendRuns(list []Queued) int {
	list[0].sendEach(e.listener, func(r Run) error {
		_, err := e.Write(r.Data)
		return err
	})
	return 1
}
