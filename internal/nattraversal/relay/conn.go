package relay

import (
	"bufio"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/udp/sendq"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* One connection: its queue, and how it notices a dead peer

The goroutines that send packets also serve other connections, so a slow peer must never block them. They only copy
packets to a queue, which drops when it is full. Each connection has one goroutine that writes and one that reads.
The reader queues its pongs too, so it keeps reading while the socket is full. The writer takes all control frames
but only one chunk of packets at a time, so pings and pongs do not wait behind the queue.

A router that forgets a connection tells neither end, and TCP takes minutes to give up. Packets have to move to
another relay much sooner, so both ends send pings. Fast pings all the time would keep idle nodes busy, so the rate
follows the traffic. Upkeep (gossip, handshakes and keepalives) does not count as data, because idle nodes send it too.

	traffic                                    the next ping is due
	data within the last 10 s                  0.5 s after the last ping
	upkeep was sent, and nothing came since    1.5 s after that packet
	none                                       25 s after the last frame received

At most one ping is unanswered at a time. After a ping the writer sleeps for 1 s, and the pong does not wake it. So
fast pings are 0.5 s apart only while the writer has other frames to send, and otherwise up to 1 s.

Silence has two stages:

	suspect   after 1 s    Packets prefer other connections, and the end that dialed dials again. The connection
	                       stays open, and any frame ends the suspicion, so a false alarm costs little.
	dead      after 15 s   The writer closes the connection.

So no packet waits for TCP's backoff, and the sockets need no liveness.Watch. That would also end the connection of a
paused peer after 4 s, once its window is full.

A late pong alone is not silence: on a slow line it may wait behind data in the kernel's buffers. Any frame that
arrives shows that the other end lives.

Every packet in the queue is counted once, as sent, forwarded or dropped: by release if the writer has taken it,
and otherwise by close. */

const (
	queueBudget  = 128 << 20        // bytes that wait for all connections
	maxControl   = 256 << 10        // bytes of control frames that wait for one connection
	activeTime   = 10 * time.Second // how long fast pings go on after the last data
	activePing   = 500 * time.Millisecond
	upkeepPing   = 1500 * time.Millisecond // after upkeep that nothing has followed
	idlePing     = 25 * time.Second
	suspectAfter = time.Second
	deadAfter    = 15 * time.Second
)

// A conn is an open connection between two nodes, after the handshake. Both ends use this type. "For a client" marks
// the fields that are set if the other end has dialed, and "for a relay" those that are set if this node has.
type conn struct {
	relay   *Relay
	stream  *stream
	tls     *tls.Conn
	reader  *bufio.Reader
	opened  int64
	expires time.Time  // when the certificate of the other end does
	renew   int64      // when this node opens another one instead, if it opened this one
	node    string     // ID of the node at the other end
	addr    netip.Addr // its address in gossip; for a client the one that is made from its node ID
	self    netip.Addr // for a client: made from this node's ID
	manager bool       // the other end's certificate is a manager's

	// For a relay: its answer to hello, and the addresses of the socket.
	welcome       welcomeMessage
	local, remote netip.AddrPort
	proxied       bool

	// For a client that is a manager: the addresses of its own clients. clients.mu guards it.
	announced map[netip.Addr]struct{}

	// For a client: its process, and whether an older one with the same certificate still runs.
	instance uint64
	clone    atomic.Bool
	// duplicate is set while the relay knows two processes with the client's certificate.
	duplicate atomic.Bool

	// For a client: the real address that it announced and sends from, and whether no other
	// node has it.
	claimed netip.Addr
	owns    atomic.Bool

	mu      sync.Mutex
	control []byte // frames of the protocol itself, which go first
	queue   sendq.Queue
	closed  atomic.Bool // set with mu held
	wake    chan struct{}
	done    chan struct{}

	// Times since the relay's start, in ns; 0: none.
	lastFrame       atomic.Int64 // last frame received
	lastPacket      atomic.Int64 // last packet sent or received
	lastData        atomic.Int64 // the same, except upkeep
	silentSince     atomic.Int64 // first packet sent since the last frame was received
	lastPing        atomic.Int64 // last ping
	provenAt        atomic.Int64 // when the last answered ping was sent
	unansweredSince atomic.Int64 // since when a ping is unanswered
	writingSince    atomic.Int64 // since when the writer is in a system call
	rtt             atomic.Int64
	pingNow         atomic.Bool
}

func (r *Relay) newConn(s *stream, t *tls.Conn, reader *bufio.Reader) *conn {
	c := &conn{relay: r, stream: s, tls: t, reader: reader, wake: make(chan struct{}, 1), done: make(chan struct{})}
	c.queue.Budget = r.budget
	c.node = t.ConnectionState().PeerCertificates[0].Subject.CommonName
	c.manager = crypto.IsManager(t.ConnectionState().PeerCertificates[0])
	c.opened = r.now()
	c.expires = t.ConnectionState().PeerCertificates[0].NotAfter
	c.lastFrame.Store(c.opened)
	c.lastPing.Store(c.opened)
	return c
}

// suspect reports whether the connection is closed, or the other end has stopped answering. A blocked write counts like
// an unanswered ping, because the writer cannot send a ping meanwhile.
func (c *conn) suspect(now int64) bool {
	if c.closed.Load() {
		return true
	}
	late := func(since int64) bool { return since != 0 && now-since > int64(suspectAfter) }
	stalled := late(c.unansweredSince.Load()) || late(c.writingSince.Load())
	return stalled && late(c.lastFrame.Load())
}

// dead reports whether a ping is unanswered, and no frame has arrived for deadAfter since that ping.
func (c *conn) dead(now int64) bool {
	pinged := c.unansweredSince.Load()
	return pinged != 0 && now-max(pinged, c.lastFrame.Load()) >= int64(deadAfter)
}

// close ends the connection. Packets that still wait are dropped.
func (c *conn) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed.Swap(true) {
		return
	}
	close(c.done)
	_ = c.stream.Close()
	c.relay.stats.closed.Add(uint64(c.queue.Discard()))
}

// enqueue copies a packet to the connection's queue, and returns nil. If it drops the packet, it returns the counter for
// that reason, which the caller increments. forwarded says that the packet is another node's.
func (c *conn) enqueue(kind Kind, addr netip.Addr, b []byte, forwarded bool) *atomic.Uint64 {
	now := c.relay.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed.Load() {
		return &c.relay.stats.closed
	}
	if c.queue.ShouldDrop(len(b)) {
		c.relay.overloaded.Store(now)
		return &c.relay.stats.queueFull
	}
	last, err := c.queue.Tail(headerLen+len(b), time.Duration(now))
	if err != nil {
		c.relay.overloaded.Store(now)
		if errors.Is(err, sendq.ErrBudget) {
			return &c.relay.stats.memory
		}
		return &c.relay.stats.queueFull
	}
	last.Frames = append(appendHeader(last.Frames, kind, addr, len(b)), b...)
	last.Packets++
	if forwarded {
		last.Forwarded++
	}
	c.lastPacket.Store(now)
	if !isUpkeep(kind, b) {
		c.lastData.Store(now)
	}
	c.silentSince.CompareAndSwap(0, now)
	c.kick()
	return nil
}

// sendControl queues a frame of the protocol itself, whose payload is head and b. It reports false if the connection is
// closed, or if more than maxControl bytes of such frames wait already.
func (c *conn) sendControl(kind Kind, addr netip.Addr, head, b []byte) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed.Load() || len(c.control) > maxControl {
		return false
	}
	c.control = append(appendHeader(c.control, kind, addr, len(head)+len(b)), head...)
	c.control = append(c.control, b...)
	c.kick()
	return true
}

func (c *conn) kick() { wakeup.Signal(c.wake) }

// check makes the writer send a ping at once. If a ping is still unanswered, the new one waits for that answer,
// and then for the writer's next wake-up.
func (c *conn) check() {
	c.pingNow.Store(true)
	c.kick()
}

// run reads and writes until the connection ends. It hands each frame but pings to handle,
// which must not keep the payload.
func (c *conn) run(handle func(kind Kind, addr netip.Addr, b []byte)) error {
	written := make(chan error, 1)
	go func() { written <- c.write() }()
	err := c.read(handle)
	c.close()
	// A writer that fails closes the connection, which makes the reader fail too. So the writer's error goes first.
	if werr := <-written; werr != nil {
		return werr
	}
	return err
}

func (c *conn) read(handle func(kind Kind, addr netip.Addr, b []byte)) error {
	for {
		kind, addr, b, err := readFrame(c.reader)
		if err != nil {
			return err
		}
		now := c.relay.now()
		c.lastFrame.Store(now)
		c.silentSince.Store(0)
		switch kind {
		case ping:
			c.sendControl(pong, netip.Addr{}, nil, b)
		case pong:
			c.answered(now, b)
		default:
			c.lastPacket.Store(now)
			isData := kind&^attempts == Sealed && !isUpkeep(kind, b)
			if isData {
				wasIdle := now-c.lastData.Swap(now) > int64(activeTime)
				if wasIdle {
					c.kick() // the writer may be asleep for idlePing, and must now ping more often
				}
			}
			handle(kind, addr, b)
		}
		_, _ = c.reader.Discard(len(b))
	}
}

// readFrame reads a frame's header. The payload stays in the reader, to be discarded
// after use.
func readFrame(r *bufio.Reader) (kind Kind, addr netip.Addr, b []byte, err error) {
	header, err := r.Peek(headerLen)
	if err != nil {
		return 0, addr, nil, err
	}
	kind, addr, n, ok := parseHeader(header)
	if !ok {
		return 0, addr, nil, errors.New("a frame has an invalid length")
	}
	_, _ = r.Discard(headerLen)
	b, err = r.Peek(n)
	return kind, addr, b, err
}

// answered handles a pong. Its payload b is the time at which this node sent the ping.
func (c *conn) answered(now int64, b []byte) {
	c.unansweredSince.Store(0)
	if len(b) != 8 {
		return
	}
	sent := int64(binary.BigEndian.Uint64(b))
	c.provenAt.Store(sent)
	if c.isClient() {
		c.relay.clients.findClones(c.node) // the pong may prove that two processes run as this node
	}
	rtt := now - sent
	c.observeRTT(time.Duration(rtt))
	if old := c.rtt.Load(); old != 0 {
		rtt = old + (rtt-old)/4
	}
	c.rtt.Store(max(rtt, 1)) // 0 means not measured
}

// observeRTT adapts the queue management to the length of the path.
func (c *conn) observeRTT(rtt time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue.ObserveRTT(rtt)
}

// write sends the queued frames and the pings until the connection ends.
func (c *conn) write() error {
	defer c.close()
	c.stream.batch()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-c.done:
			return nil
		case <-c.wake:
		case <-timer.C:
		}
		now := c.relay.now()
		if c.dead(now) {
			return errors.New("no answer")
		}
		if time.Now().After(c.expires) {
			return errors.New("the certificate has expired")
		}
		if c.suspect(now) {
			c.relay.changed() // so that the relay looks for a replacement
		}
		control, chunk := c.take(now)
		c.writingSince.Store(now)
		err := c.send(control, chunk)
		c.writingSince.Store(0)
		if chunk != nil {
			c.release(chunk, err == nil)
		}
		if err != nil {
			return err
		}
		timer.Reset(c.pause(c.relay.now()))
	}
}

// nextPing returns when a ping is due: often while packets of networks flow, and otherwise only
// when the other end has been silent.
func (c *conn) nextPing(now int64) int64 {
	if c.pingNow.Load() {
		return now
	}
	lastData := c.lastData.Load()
	if !c.isClient() {
		// Data via any relay counts, so that the spare relays are known to work when the one in use fails.
		lastData = max(lastData, c.relay.active.Load())
	}
	if lastData != 0 && now-lastData < int64(activeTime) {
		return c.lastPing.Load() + int64(activePing)
	}
	if since := c.silentSince.Load(); since != 0 {
		return since + int64(upkeepPing)
	}
	return c.lastFrame.Load() + int64(idlePing)
}

// pause returns how long the writer may sleep.
func (c *conn) pause(now int64) time.Duration {
	if c.unansweredSince.Load() != 0 {
		return time.Second // no ping is due, but the connection may become suspect or dead
	}
	return time.Duration(max(0, c.nextPing(now)-now))
}

// take returns the control frames, with a ping if one is due, and the first chunk of packets or nil.
func (c *conn) take(now int64) (control []byte, chunk *sendq.Chunk) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unansweredSince.Load() == 0 && now >= c.nextPing(now) {
		c.pingNow.Store(false)
		c.control = binary.BigEndian.AppendUint64(appendHeader(c.control, ping, netip.Addr{}, 8), uint64(now))
		c.lastPing.Store(now)
		c.unansweredSince.Store(now)
	}
	if expired := c.queue.Expire(time.Duration(now)); expired > 0 {
		c.relay.overloaded.Store(now)
		c.relay.stats.queueFull.Add(uint64(expired))
	}
	control, c.control = c.control, nil
	return control, c.queue.Pop(time.Duration(now))
}

func (c *conn) send(control []byte, chunk *sendq.Chunk) error {
	_ = c.stream.SetWriteDeadline(time.Now().Add(deadAfter))
	var err error
	if len(control) > 0 {
		_, err = c.tls.Write(control)
	}
	if err == nil && chunk != nil {
		_, err = c.tls.Write(chunk.Frames)
	}
	if err != nil {
		return err
	}
	return c.stream.flush()
}

// release counts the packets of a chunk from take, and gives it back.
func (c *conn) release(chunk *sendq.Chunk, written bool) {
	if stats := &c.relay.stats; written {
		stats.sent.Add(uint64(chunk.Packets - chunk.Forwarded))
		stats.forwarded.Add(uint64(chunk.Forwarded))
	} else {
		stats.closed.Add(uint64(chunk.Packets))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue.Release(chunk)
	if !c.queue.Empty() {
		c.kick() // the writer takes only one chunk for each wake-up
	}
}

// source returns the address in gossip from which packets of the other end come.
func (c *conn) source() netip.Addr {
	if c.owns.Load() {
		return c.claimed
	}
	return c.addr
}

// isClient reports whether the other end opened the connection.
func (c *conn) isClient() bool { return c.self.IsValid() }
