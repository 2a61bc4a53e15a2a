package stacklink

import (
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/seqnum"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/netstack/gvisorhooks"
)

// The sizes in bytes of a [Budgeted] endpoint's buffers. Half of a receive buffer is its window. They stay below
// powers of two, to which gVisor rounds up the memory of each packet.
const (
	FirstSendBuffer = 31 << 10
	// FirstReceiveBuffer has room for the second round trip of a slow start.
	FirstReceiveBuffer = 56 << 10
	leastReceiveBuffer = 31 << 10
)

// Budgeted returns a TCP endpoint whose buffers grow within the process's budget for memory. gVisor and the
// [sender] still decide which sizes would be best. The caller must call Close or Abort, and ModerateRecvBuf
// after each read. link is that of the endpoint's stack, and queue gets the endpoint's events.
//
// The endpoint also mends gVisor's: Write takes no byte that it does not report, and Read skips urgent bytes.
func Budgeted(link *Link, ep tcpip.Endpoint, queue *waiter.Queue) tcpip.Endpoint {
	e := &budgeted{Endpoint: ep, link: link, queue: queue}
	e.send.init(ep, &e.send, FirstSendBuffer)
	e.receive.init(ep, &e.receive, leastReceiveBuffer)
	e.receive.allowed.Store(FirstReceiveBuffer)
	return e
}

// Unwrap returns gVisor's endpoint inside a [Budgeted] one.
func Unwrap(ep tcpip.Endpoint) *tcp.Endpoint { return ep.(*budgeted).Endpoint.(*tcp.Endpoint) }

// ExpectLateReads gives a connected [Budgeted] endpoint its usual receive buffer now, if the budget has room. Otherwise the
// buffer grows only by reads, and a peer that writes before the program reads would have to wait.
func ExpectLateReads(ep tcpip.Endpoint) {
	if e, ok := ep.(*budgeted); ok {
		e.receive.buffer.Update()
		e.SocketOptions().SetReceiveBufferSize(max(e.receive.allowed.Load(), FirstReceiveBuffer), false)
	}
}

// IsIdle reports whether a [Budgeted] endpoint is connected, and its peer has acknowledged all data and any FIN.
func IsIdle(ep tcpip.Endpoint) bool {
	e, ok := ep.(*budgeted)
	if !ok {
		return false
	}
	state := tcp.EndpointState(e.State())
	return (state == tcp.StateEstablished || state == tcp.StateCloseWait || state == tcp.StateFinWait2) && e.send.Queued() == 0
}

type budgeted struct {
	tcpip.Endpoint
	link    *Link
	queue   *waiter.Queue
	send    sendQueue
	receive receiveQueue
	filter  urgentFilter // here it needs no allocation for each read

	wroteDirect atomic.Bool // the last write was direct
	closed      atomic.Bool
	halfClosed  atomic.Bool                  // counted by the link
	lateWrite   atomic.Pointer[seqnum.Value] // the end of the last write after the peer's FIN
}

// Write implements [tcpip.Endpoint].
//
// Unless a write is atomic, gVisor reads from p without its lock, and discards the part for which the send buffer no longer
// has room then. A [sender] and gVisor's own tuning may shrink the buffer at any time, and a socket cannot be read twice.
func (e *budgeted) Write(p tcpip.Payloader, opts tcpip.WriteOptions) (int64, tcpip.Error) {
	if e.send.roundTrip.Load() == 0 {
		rtt := max(e.send.RoundTrip(), 1)
		e.send.roundTrip.Store(int64(rtt))
		e.receive.roundTrip.Store(int64(rtt))
	}
	options := e.SocketOptions()
	now := options.GetSendBufferSize()
	e.send.follow(now)
	if size := e.send.allowed.Load(); size != now {
		options.SetSendBufferSize(size, false) // true would end gVisor's tuning
	}
	opts.Atomic = true
	start, isLate := e.nextLateByte()
	n, isDirect, err := e.writeDirect(p)
	if !isDirect {
		n, err = e.Endpoint.Write(p, opts)
	}
	if isLate && n > 0 {
		e.lateWrite.Store(new(start.Add(seqnum.Size(n))))
	}
	e.send.buffer.Moved(int(n))
	return n, err
}

// ModerateRecvBuf implements [tcpip.Endpoint].
func (e *budgeted) ModerateRecvBuf(copied int) {
	// gVisor would announce a window that the budget has refused, and then drop the data.
	if e.receive.allowed.Load() >= e.receive.wanted.Load() {
		e.Endpoint.ModerateRecvBuf(copied)
	}
	options := e.SocketOptions()
	e.receive.follow(options.GetReceiveBufferSize()) // before Moved, which would apply the old size
	e.receive.buffer.Moved(copied)
	now, size := options.GetReceiveBufferSize(), e.receive.allowed.Load()
	if size < now {
		e.receive.shrink(size)
	}
	// Growing a buffer with data could make gVisor miss the moment for a window update.
	if size > now && e.Readiness(waiter.ReadableEvents) == 0 {
		options.SetReceiveBufferSize(size, false)
	}
}

// Shutdown implements [tcpip.Endpoint].
func (e *budgeted) Shutdown(flags tcpip.ShutdownFlags) tcpip.Error {
	if flags&tcpip.ShutdownWrite != 0 && !e.halfClosed.Swap(true) {
		e.link.halfClosed.Add(1)
	}
	if e.closed.Load() {
		e.uncount()
	}
	return e.Endpoint.Shutdown(flags)
}

// Close implements [tcpip.Endpoint].
func (e *budgeted) Close() {
	e.closed.Store(true)
	e.Endpoint.Close()
	e.release()
	if AwaitsFINAck(tcp.EndpointState(e.State())) {
		e.link.orphans.schedule()
	}
}

// Abort implements [tcpip.Endpoint].
func (e *budgeted) Abort() {
	e.closed.Store(true)
	e.Endpoint.Abort()
	e.release()
}

func (e *budgeted) release() {
	e.send.buffer.Close()
	e.receive.buffer.Close()
	e.uncount()
}

func (e *budgeted) uncount() {
	if e.halfClosed.Swap(false) {
		e.link.halfClosed.Add(-1)
	}
}

// An endpointQueue is the part of a [budget.Queue] that both directions of an endpoint share.
type endpointQueue struct {
	ep      tcpip.Endpoint
	buffer  budget.Buffer
	least   int
	wanted  atomic.Int64
	allowed atomic.Int64
	// roundTrip is the time that gVisor had measured before the first write; 0 until then. Later a [sender] may add rtoMargin.
	roundTrip atomic.Int64
}

func (q *endpointQueue) init(ep tcpip.Endpoint, whole budget.Queue, least int) {
	q.ep, q.least = ep, least
	q.buffer.Init(whole, false)
	q.wanted.Store(TCPBufferDefault)
	q.allowed.Store(int64(least))
}

// follow asks the budget for the endpoint's size, if gVisor has enlarged it.
func (q *endpointQueue) follow(size int64) {
	if size > q.wanted.Load() {
		q.wanted.Store(size)
		q.buffer.Update()
	}
}

// Sizes implements [budget.Queue].
func (q *endpointQueue) Sizes() (least, wanted int) { return q.least, int(q.wanted.Load()) }

// RoundTrip implements [budget.Queue].
func (q *endpointQueue) RoundTrip() time.Duration {
	if rtt := q.roundTrip.Load(); rtt != 0 {
		return time.Duration(rtt)
	}
	var info tcpip.TCPInfoOption
	_ = q.ep.GetSockOpt(&info) // each TCP endpoint has this option
	return info.RTT
}

type sendQueue struct {
	endpointQueue
	direct atomic.Int64 // bytes of direct data that are not acknowledged

	// These point into gVisor's endpoint, whose lock guards them. state finds them once, because reflection is slow.
	snd      *tcp.TCPSenderState
	buffered *int
}

var _ budget.Sender = (*sendQueue)(nil)

// Reset implements [budget.Sender].
func (q *sendQueue) Reset() { q.ep.Abort() }

// Limit implements [budget.Queue]. The next Write applies the size. While memory is short, the queue goes below its
// least size: unlike a receive buffer it has promised nothing to the peer, so that costs only speed.
func (q *sendQueue) Limit(size int, _ bool) {
	if budget.MemoryShort() {
		size = FirstSendBuffer / 4
	}
	q.allowed.Store(int64(size))
}

// Queued implements [budget.Queue].
func (q *sendQueue) Queued() int {
	ep := q.ep.(*tcp.Endpoint)
	switch ep.EndpointState() {
	case tcp.StateEstablished, tcp.StateCloseWait, tcp.StateFinWait1, tcp.StateClosing, tcp.StateLastAck:
	default:
		return 0
	}
	ep.LockUser()
	defer ep.UnlockUser()
	if _, buffered, ok := q.state(); ok {
		return buffered + int(q.direct.Load())
	}
	return int(q.allowed.Load())
}

// state returns the state of gVisor's sender, and the bytes in its buffer. ok is false before the handshake has ended, and if these
// fields are missing. The caller holds the endpoint's lock.
func (q *sendQueue) state() (snd *tcp.TCPSenderState, buffered int, ok bool) {
	if ep := q.ep.(*tcp.Endpoint); q.snd == nil {
		q.snd, q.buffered = gvisorhooks.Sender(ep), gvisorhooks.SendBufferUsed(ep)
	}
	if q.snd == nil || q.buffered == nil {
		return nil, 0, false
	}
	return q.snd, *q.buffered, true
}

type receiveQueue struct{ endpointQueue }

// Limit implements [budget.Queue]. A smaller size applies at once, because data arrives without a call.
func (q *receiveQueue) Limit(size int, _ bool) {
	q.allowed.Store(int64(size))
	if int64(size) < q.ep.SocketOptions().GetReceiveBufferSize() {
		q.shrink(int64(size))
	}
}

// shrink lowers the buffer towards size, but always leaves room for a retransmission.
//
// After a loss, the later segments wait in the buffer, and the program cannot read them until the lost segment arrives.
// gVisor drops all arriving data while a buffer is overfull. If the waiting segments alone overfilled the smaller buffer,
// gVisor would drop every retransmission, the buffer would never drain, and the connection would hang for good. So the
// buffer may stay larger than size for now. The next read shrinks it further.
func (q *receiveQueue) shrink(size int64) {
	if ep, ok := q.ep.(*tcp.Endpoint); ok {
		ep.LockUser()
		defer ep.UnlockUser()
		size = max(size, int64(gvisorhooks.OutOfOrderUsed(ep))/3*4) // gVisor lets such segments fill three quarters
	}
	options := q.ep.SocketOptions()
	options.SetReceiveBufferSize(min(size, options.GetReceiveBufferSize()), false)
}

// Queued implements [budget.Queue]. Packets take up to twice the memory of their data.
func (q *receiveQueue) Queued() int {
	if state := tcp.EndpointState(q.ep.State()); state == tcp.StateError || state == tcp.StateClose {
		return 0
	}
	n, _ := q.ep.GetSockOptInt(tcpip.ReceiveQueueSizeOption) // it fails only for listeners
	return 2 * n
}
