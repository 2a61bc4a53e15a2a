package netstack

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// LocalSockets opens a socket for a connection to a sandbox on this node. ok is false
// if to is no such sandbox or the connection must use packets. If ctx has ended, it
// must return a socket only if that takes no waiting.
type LocalSockets func(ctx context.Context, from, to netip.AddrPort) (s LocalSocket, ok bool)

// A LocalSocket connects to a server in a sandbox through the kernel only. No packet of
// the connection passes through a network stack of this process.
type LocalSocket struct {
	FD int            // a non-blocking, bound TCP socket in the sandbox's network namespace
	To netip.AddrPort // where the server listens
	// Carried is called now and then with the number of packets since the last call,
	// and their bytes with IP headers.
	Carried func(sent, received Carried)
	// Watch gets a function that resets the connection, and returns one that is called at its end. It may be nil.
	Watch func(reset func()) (closed func())
	// Abort takes over a duplicate of FD whose connection is to be reset while it has unacknowledged data. It must not
	// block, and may be nil.
	Abort func(fd int)
}

// Carried counts packets and bytes.
type Carried struct{ Packets, Bytes uint64 }

// maxSamples is the number of local connections to count per second. If there are more,
// each is counted less often, and at its end.
const maxSamples = 1024

// A localDialer connects to sandboxes of this node through the kernel. The zero value
// connects to none.
type localDialer struct {
	open LocalSockets // nil: all connections use packets

	mu     sync.Mutex
	closed bool
	conns  map[*localConn]struct{}
	work   sync.WaitGroup // pending handshakes
}

// A localConn is a connection through the kernel to a server in a sandbox.
type localConn struct {
	*hostSocket
	dialer  *localDialer
	carried func(sent, received Carried)
	abort   func(fd int) // see LocalSocket.Abort; may be nil
	answer  chan error   // result of race's handshake; nil if it ended at once

	mu             sync.Mutex
	closed         bool
	onClose        func()  // called once, after Close or reset; may be nil
	unwatch        func()  // see LocalSocket.Watch; may be nil
	sent, received Carried // counted so far
}

// dial connects and waits for the answer. ok is false if the connection must use
// packets. An error wraps a [syscall.Errno].
func (d *localDialer) dial(ctx context.Context, from, to netip.AddrPort, timeout time.Duration) (c *localConn, ok bool, err error) {
	c, ok, err = d.start(ctx, from, to)
	if errors.Is(err, errConnecting) {
		defer d.work.Done()
		if err = c.wait(ctx, timeout); err != nil {
			c.reset()
			c = nil
		}
	}
	return c, ok, err
}

// race is dial without waiting. It calls answered when the handshake has ended, unless
// it ended at once.
func (d *localDialer) race(ctx context.Context, from, to netip.AddrPort, timeout time.Duration, answered func()) (c *localConn, ok bool, err error) {
	c, ok, err = d.start(ctx, from, to)
	if !errors.Is(err, errConnecting) {
		return c, ok, err
	}
	c.answer = make(chan error, 1)
	go func() {
		defer d.work.Done()
		c.answer <- c.wait(context.Background(), timeout) // ends when the connection is closed
		answered()
	}()
	return c, true, nil
}

// result reports whether the handshake of race has ended, and its error.
func (c *localConn) result() (ended bool, err error) {
	if c.answer == nil {
		return true, nil
	}
	select {
	case err = <-c.answer:
		return true, err
	default:
		return false, nil
	}
}

// start begins to connect, like [startConnect]. If it returns errConnecting it has
// added one to d.work, for which the caller must call Done.
func (d *localDialer) start(ctx context.Context, from, to netip.AddrPort) (c *localConn, ok bool, err error) {
	if d.open == nil {
		return nil, false, nil
	}
	s, ok := d.open(ctx, from, to)
	if !ok {
		return nil, false, nil
	}
	_ = unix.SetsockoptInt(s.FD, unix.IPPROTO_TCP, unix.TCP_MAXSEG, splice.SmallMSS) // it only saves memory
	socket, err := startConnect(s.FD, s.To)
	if socket == nil {
		return nil, true, err
	}
	c = &localConn{hostSocket: socket, dialer: d, carried: s.Carried, abort: s.Abort}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		_ = socket.Close()
		return nil, true, net.ErrClosed
	}
	if d.conns == nil {
		d.conns = make(map[*localConn]struct{})
	}
	d.conns[c] = struct{}{}
	c.watch(s.Watch)
	if errors.Is(err, errConnecting) {
		d.work.Add(1) // under the lock, so that nothing is added after close
	}
	return c, true, err
}

// close resets all connections and refuses new ones.
func (d *localDialer) close() {
	d.mu.Lock()
	d.closed = true
	all := slices.Collect(maps.Keys(d.conns))
	d.mu.Unlock()
	for _, c := range all {
		c.reset()
	}
	d.work.Wait()
}

// count counts the packets of all connections.
func (d *localDialer) count() {
	d.mu.Lock()
	sample := make([]*localConn, 0, min(len(d.conns), maxSamples))
	for c := range d.conns { // in random order
		if len(sample) == maxSamples {
			break
		}
		sample = append(sample, c)
	}
	d.mu.Unlock()
	for _, c := range sample {
		c.count()
	}
}

// count reports the packets of the connection since the last call.
func (c *localConn) count() {
	var info *unix.TCPInfo
	if c.raw.Control(func(fd uintptr) { info, _ = unix.GetsockoptTCPInfo(int(fd), unix.SOL_TCP, unix.TCP_INFO) }) != nil || info == nil {
		return
	}
	const headers = encap.IPv4HeaderLen + encap.TCPHeaderLen + 12 // with timestamps
	sent := Carried{uint64(info.Segs_out), info.Bytes_sent + uint64(info.Segs_out)*headers}
	received := Carried{uint64(info.Segs_in), info.Bytes_received + uint64(info.Segs_in)*headers}
	c.mu.Lock()
	defer c.mu.Unlock()
	if sent.Packets < c.sent.Packets || received.Packets < c.received.Packets {
		return // another goroutine has counted more
	}
	newSent, newReceived := sent.since(c.sent), received.since(c.received)
	c.sent, c.received = sent, received
	if newSent != (Carried{}) || newReceived != (Carried{}) {
		c.carried(newSent, newReceived)
	}
}

func (c Carried) since(old Carried) Carried {
	return Carried{c.Packets - old.Packets, c.Bytes - old.Bytes}
}

func (c *localConn) watch(watch func(reset func()) (closed func())) {
	if watch != nil {
		c.mu.Lock() // a reset waits
		defer c.mu.Unlock()
		c.unwatch = watch(c.reset)
	}
}

// whenClosed makes Close and reset call f, once.
func (c *localConn) whenClosed(f func()) {
	c.mu.Lock()
	closed := c.closed
	c.onClose = f
	c.mu.Unlock()
	if closed {
		f()
	}
}

// Close closes the connection. Further calls do nothing.
func (c *localConn) Close() error {
	c.count()
	c.mu.Lock()
	closed, f, unwatch := c.closed, c.onClose, c.unwatch
	c.closed = true
	c.mu.Unlock()
	if closed {
		return nil
	}
	_ = c.hostSocket.Close()
	c.dialer.mu.Lock()
	delete(c.dialer.conns, c)
	c.dialer.mu.Unlock()
	if unwatch != nil {
		unwatch()
	}
	if f != nil {
		f()
	}
	return nil
}

// Reset resets the connection, for package splice.
func (c *localConn) Reset() { c.reset() }

func (c *localConn) reset() {
	_ = c.SetLinger(0)
	if status := splice.StatusOf(c.hostSocket); c.abort != nil && status.Unacked > 0 && !status.Ended {
		if fd, err := duplicate(c); err == nil {
			c.abort(fd)
		}
	}
	_ = c.Close()
}
