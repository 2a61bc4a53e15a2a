package udprelay

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/internal/netutil/lazyread"
	"github.com/ovnd/ovnd/internal/netutil/neterr"
	"github.com/ovnd/ovnd/internal/netutil/udpflow"
)

// maxQueued is the number of datagrams that may wait while their destination is dialed.
const maxQueued = 64

// ErrQueueFull means that too many datagrams wait for a dial.
var ErrQueueFull = errors.New("the flow's queue is full")

// A Conn is a connected datagram socket. Write must not wait for long: the caller has other flows.
type Conn = io.ReadWriteCloser

// A Flow carries the datagrams between one port of a client and one destination. Its creator sets
// Answer, and either Conn or both Dial and Lost. The flow owns the connection.
type Flow struct {
	udpflow.Activity

	// Conn is the connection to the destination, if opening it takes no waiting.
	Conn Conn
	// Dial opens the connection on the flow's goroutine. Datagrams wait in a queue meanwhile.
	Dial func(context.Context) (Conn, error)
	// Lost gets each queued datagram that could not be sent.
	Lost func(datagram []byte, why error)
	// Answer sends a datagram of the destination to the client. It must not keep the datagram.
	Answer func(datagram []byte)
	// Report gets the errors that are about no datagram at hand, such as ICMP errors. It may be nil.
	Report func(error)
	// Ended is called once, after the last Answer. It may be nil.
	Ended func()
	// Fragile ends the flow at its first error, so that the next one can choose another backend. Other
	// flows keep their source port after "port unreachable" and "too big", as a NAT does.
	Fragile bool
	// Brief keeps the short timeout of an unanswered flow, which suits pings.
	Brief bool
	// Patient keeps the flow after all ICMP errors, as the probes of traceroute need. It may be set at any time.
	Patient atomic.Bool

	drops     *drops.Counters
	remove    func()         // from the table
	cancel    func()         // ends the dial; nil without one
	dialing   sync.WaitGroup // until the queue is empty
	connected atomic.Bool    // Conn is set, and the queue is empty

	mu      sync.Mutex
	queue   [][]byte
	unwatch func() // ends the counting of Conn's drops; nil: there is no Conn to close
	err     error  // why the flow has ended
}

func (f *Flow) flow() *Flow { return f }

// init returns the context for run.
func (f *Flow) init(ctx context.Context, overflow *drops.Counters, remove func()) context.Context {
	f.drops, f.remove = overflow, remove
	if f.Conn != nil {
		f.adopt(f.Conn)
		f.connected.Store(true)
		return ctx
	}
	f.dialing.Add(1)
	ctx, f.cancel = context.WithCancel(ctx)
	return ctx
}

// adopt makes c the flow's connection, or closes it if the flow has ended.
func (f *Flow) adopt(c Conn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.Conn = c
	if f.err != nil {
		_ = c.Close()
		return
	}
	f.unwatch = func() {}
	if socket, ok := c.(syscall.Conn); ok {
		f.unwatch = f.drops.WatchSocket(drops.SocketOverflow, socket)
	}
}

// Send sends or queues a client's datagram, and does not keep it. After an error the caller must count
// it as dropped.
func (f *Flow) Send(datagram []byte) error {
	f.Sent()
	if !f.connected.Load() {
		if queued, err := f.enqueue(datagram); queued || err != nil {
			return err
		}
	}
	return f.write(datagram)
}

// SendFrom sends the datagrams of a client that has a socket of its own, until that is closed. They wait
// there during the dial. Lost gets those that cannot be sent.
func (f *Flow) SendFrom(client io.Reader) {
	f.dialing.Wait()
	if !f.connected.Load() {
		return
	}
	in := lazyread.Datagrams(client)
	defer in.Release()
	for {
		datagram, err := in.Next()
		if isICMP(err) {
			continue
		}
		if err != nil {
			return
		}
		if err := f.Send(datagram); err != nil {
			f.Lost(datagram, err)
		}
	}
}

// enqueue returns false and no error if the flow has just connected.
func (f *Flow) enqueue(datagram []byte) (queued bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.err != nil, f.connected.Load():
		return false, f.err
	case len(f.queue) == maxQueued:
		return false, ErrQueueFull
	}
	f.queue = append(f.queue, bytes.Clone(datagram))
	return true, nil
}

// write tries twice, because a socket reports an ICMP error about an earlier datagram instead of
// sending the next one.
func (f *Flow) write(datagram []byte) error {
	_, earlier := f.Conn.Write(datagram)
	if earlier == nil {
		return nil
	}
	if f.Fragile {
		f.Close()
		return earlier
	}
	_, err := f.Conn.Write(datagram)
	if err == nil {
		f.report(earlier)
	}
	return err
}

func (f *Flow) report(err error) {
	if f.Report != nil {
		f.Report(err)
	}
}

// run forwards answers until the flow is closed or fails.
func (f *Flow) run(ctx context.Context) {
	if !f.connected.Load() && !f.connect(ctx) {
		return
	}
	in := lazyread.Datagrams(f.Conn)
	defer in.Release()
	for {
		datagram, err := in.Next()
		if err != nil {
			f.report(err)
			if f.Fragile || !isICMP(err) && !f.isPatientWith(err) {
				return
			}
			continue
		}
		if f.Brief {
			f.Sent()
		} else {
			f.Received()
		}
		f.Answer(datagram)
	}
}

func (f *Flow) isPatientWith(err error) bool {
	return f.Patient.Load() && (neterr.Is(err, syscall.EHOSTUNREACH) || neterr.Is(err, syscall.ENETUNREACH))
}

// isICMP reports whether err is an ICMP error about one datagram, after which others may pass.
func isICMP(err error) bool {
	if err == nil {
		return false
	}
	return neterr.Is(err, syscall.ECONNREFUSED) || neterr.Is(err, syscall.EMSGSIZE)
}

// connect dials, and empties the queue. It reports whether the flow goes on.
func (f *Flow) connect(ctx context.Context) bool {
	defer f.dialing.Done()
	if c, err := f.Dial(ctx); err == nil {
		f.adopt(c)
	} else {
		f.end(err)
	}
	for {
		queue, ended := f.takeQueue()
		if len(queue) == 0 {
			return ended == nil
		}
		for _, datagram := range queue {
			err := ended
			if err == nil {
				err = f.write(datagram)
			}
			if err != nil {
				f.Lost(datagram, err)
			}
		}
	}
}

// takeQueue empties the queue. If it was empty, later datagrams pass it by.
func (f *Flow) takeQueue() (queue [][]byte, ended error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	queue, f.queue = f.queue, nil
	f.connected.Store(len(queue) == 0 && f.err == nil)
	return queue, f.err
}

// Close ends the flow, and removes it from its table. It implements [udpflow.Flow].
func (f *Flow) Close() { f.end(udpflow.ErrClosed) }

func (f *Flow) end(why error) {
	f.remove()
	if f.cancel != nil {
		f.cancel()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.err = cmp.Or(f.err, why)
	if f.unwatch != nil {
		f.unwatch()
		f.unwatch = nil
		_ = f.Conn.Close()
	}
}
