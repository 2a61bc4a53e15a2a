package netstack

import (
	"math"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/netstack/gvisorhooks/inline"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// Limits of a loop's input: frames, and their bytes. Beyond them the stack gets frames
// directly.
const (
	maxLoopFrames = 1024
	maxLoopBytes  = 4 << 20
)

// A caller of flush runs at most callerTurns turns, and none of more than callerFrames frames.
// It starts no job once the connections have copied callerBytes. It may be a worker of the
// switch, for which other packets are waiting.
const (
	callerTurns  = 4
	callerFrames = 64
	callerBytes  = 256 << 10
)

// A turn of busyFrames frames takes long enough for near servers to answer its first requests. So it looks at the sockets
// before it sends, and these answers replace their connections' ACKs. For fewer frames that system call does not pay off.
const busyFrames = 4

// An eventLoop runs a stack's TCP connections while they are new or exchange small messages: their
// segments, the calls on their sockets, and the writes to the switch. That saves the wake-ups of
// other threads. A connection with bulk data leaves the loop, see [proxyConn].
//
// One goroutine at a time has claimed the loop and runs it: a worker that brings segments or
// events of sockets, or the loop's own. Nothing that runs on the loop may block.
type eventLoop struct {
	stack    *stack.Stack
	out      *sendQueue
	udp      *stacklink.UDP
	listener *inline.Listener
	waits    timeWaits
	sockets  *poller
	handOver chan struct{} // passes a claim to the loop's goroutine
	done     chan struct{} // closed by stop
	running  sync.WaitGroup
	owed     atomic.Bool // enqueue has claimed the loop for the next call of endBatch

	// Only the goroutine with the claim uses these:
	closing   bool // connections must end
	allowance int  // bytes that it may still copy
	spare     loopInput
	spareJobs []job
	message   [messageBuffer]byte // see [fdReader.find]

	mu      sync.Mutex
	conns   map[connection]*loopConn // whose segments go through the loop
	input   loopInput
	jobs    []job
	claimed bool      // a goroutine runs the loop, and will look at input and jobs again
	idle    sync.Cond // signals the end of a claim
	stopped bool
}

// A loopInput has copies of the frames that wait for a loop.
type loopInput struct {
	buf    []byte
	frames []loopFrame
}

// keepFrames is the size in bytes up to which the buffer of a [loopInput] is always kept for reuse.
const keepFrames = 4 * pkt.MaxSuper

// emptyBuffer prepares the buffer for the next frames. It keeps a large one only while turns fill much of it. Growing
// it anew for each turn of a crowd would leave megabytes of garbage.
func (in *loopInput) emptyBuffer() {
	if cap(in.buf) > max(keepFrames, 8*len(in.buf)) {
		in.buf = nil
	}
	in.buf = in.buf[:0]
}

type loopFrame struct {
	frame   []byte
	packets int
	conn    *loopConn // nil for the SYN of a new connection
}

// startLoop creates a stack with its link and its loop. The parameters are those of [stacklink.NewLink],
// [newPoller] and [stacklink.NewUDP]. The caller calls stop.
func startLoop(mtu int, send func(frames [][]byte), poll pollFunc, flows func(stacklink.Datagram) datagram.Receiver) (*eventLoop, error) {
	l := &eventLoop{
		out: newSendQueue(mtu, send), handOver: make(chan struct{}, 1), done: make(chan struct{}),
		conns: make(map[connection]*loopConn),
	}
	l.idle.L = &l.mu
	var err error
	if l.sockets, err = newPoller(l, poll); err != nil {
		return nil, err
	}
	if l.stack, err = newStack(l.out.link, loopClock{tcpip.NewStdClock(), l}); err != nil {
		l.sockets.close()
		return nil, err
	}
	if l.listener, err = inline.NewListener(l.stack, stacklink.FirstReceiveBuffer); err != nil {
		l.stack.Destroy()
		l.sockets.close()
		return nil, err
	}
	l.waits.stack, l.udp = l.stack, stacklink.NewUDP(l.stack, l.out.link, flows)
	l.running.Go(l.run)
	l.running.Go(func() { l.out.run(l.done) })
	return l, nil
}

// enqueue passes a frame to the stack, through the loop if it is a SYN or belongs to one of
// the loop's connections. It does not keep frame. If it returns true, the caller must call
// endBatch after its last frame.
func (l *eventLoop) enqueue(frame []byte, packets int) (endBatch bool) {
	if taken, flush := l.udp.Enqueue(frame, packets); taken {
		return flush
	}
	if ip, segment, ok := parseSegment(frame[min(pkt.MetaLen, len(frame)):]); ok {
		key := connection{netip.AddrPortFrom(ip.Dst(), segment.DstPort()), netip.AddrPortFrom(ip.Src(), segment.SrcPort())}
		if l.addFrame(frame, packets, key, isSYN(segment)) {
			claimed := l.claim()
			if claimed {
				l.owed.Store(true)
			}
			return claimed
		}
		l.waits.received(ip, segment)
	}
	l.out.link.Deliver(frame, packets)
	return false
}

// endBatch sends the datagrams that enqueue has collected, and runs the loop if enqueue has claimed it. The claim may
// be that of another worker, which then finds nothing left to do.
func (l *eventLoop) endBatch() {
	l.udp.Flush()
	if l.owed.Swap(false) {
		l.flush()
	}
}

// isSYN reports whether a segment opens a connection.
func isSYN(segment encap.TCP) bool {
	return segment.Flags()&(encap.TCPFlagSYN|encap.TCPFlagACK|encap.TCPFlagRST) == encap.TCPFlagSYN
}

// addFrame copies a segment to the loop's input. It returns false if the caller must deliver it.
func (l *eventLoop) addFrame(frame []byte, packets int, key connection, syn bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	in, c := &l.input, l.conns[key]
	stray := c == nil && !syn // its connection has left the loop, or was never there
	// The loop only saves wake-ups: gVisor's own goroutines process any segment that the stack gets directly. So a
	// full input neither blocks the worker nor drops. The segment may then overtake waiting ones, which TCP sorts out.
	if stray || l.stopped || len(in.frames) == maxLoopFrames || len(in.buf)+len(frame) > maxLoopBytes {
		return false
	}
	if c != nil {
		c.queued++
	}
	at := len(in.buf)
	in.buf = append(in.buf, frame...) // if it grows, earlier frames stay in the old buffer
	in.frames = append(in.frames, loopFrame{in.buf[at:], packets, c})
	return true
}

// post makes the loop run j, and returns false if the loop has stopped. Any goroutine may call it, also with locks of
// gVisor held.
func (l *eventLoop) post(j job) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stopped && !l.claimed {
		return false
	}
	l.jobs = append(l.jobs, j)
	if l.claimLocked() {
		// The caller cannot run the loop itself, because a job may need a lock that the caller holds. The send never
		// blocks: there is one claim at a time, and the channel has room for it.
		l.handOver <- struct{}{}
	}
	return true
}

// claim reports whether the loop was idle. The caller must then call flush.
func (l *eventLoop) claim() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.claimLocked()
}

func (l *eventLoop) claimLocked() bool {
	if l.claimed || l.stopped {
		return false
	}
	l.claimed = true
	return true
}

// flush runs the loop for a few turns, and leaves further work to the loop's own goroutine.
// The caller has claimed the loop.
func (l *eventLoop) flush() {
	l.allowance = callerBytes
	for range callerTurns {
		if !l.takeInput() {
			return
		}
		if len(l.spare.frames) > callerFrames || l.allowance <= 0 {
			break
		}
		l.turn()
	}
	l.handOver <- struct{}{}
}

// run runs the loop when a claim is handed over, until stop.
func (l *eventLoop) run() {
	for range l.handOver {
		for l.takeInput() {
			l.allowance = math.MaxInt
			l.turn()
		}
	}
}

// takeInput moves the input to spare. If there is nothing to do, it ends the claim and returns
// false.
func (l *eventLoop) takeInput() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.spare.frames) == 0 {
		l.input, l.spare = l.spare, l.input
	}
	l.claimed = len(l.spare.frames)+len(l.jobs) > 0
	if !l.claimed {
		l.idle.Signal()
	}
	return l.claimed
}

// turn processes the frames in spare, runs the jobs, and sends the stack's answers together.
func (l *eventLoop) turn() {
	l.out.hold()
	defer l.out.release()
	for _, f := range l.spare.frames {
		l.process(f)
	}
	isBusy := len(l.spare.frames) >= busyFrames
	l.runJobs()
	if isBusy {
		l.sockets.report()
		l.runJobs()
	}
	l.spare.emptyBuffer()
}

// runJobs releases the frames in spare, and runs the waiting jobs.
func (l *eventLoop) runJobs() {
	jobs := l.takeJobs()
	for i, j := range jobs {
		if l.allowance <= 0 {
			l.putBack(jobs[i:])
			break
		}
		j.run()
	}
	clear(jobs)
	clear(l.spare.frames)
	l.spareJobs, l.spare.frames = jobs[:0], l.spare.frames[:0]
}

// process passes a frame to the stack.
func (l *eventLoop) process(f loopFrame) {
	ip, segment, _ := parseSegment(f.frame[pkt.MetaLen:]) // enqueue has checked it
	l.waits.received(ip, segment)
	deliver := func() { l.out.link.Deliver(f.frame, f.packets) }
	if f.conn == nil || f.conn.endpoint == nil {
		deliver()
		return
	}
	inline.Process(f.conn.endpoint, deliver)
}

// takeJobs records that the frames in spare are processed, and returns the waiting jobs.
func (l *eventLoop) takeJobs() []job {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range l.spare.frames {
		if f.conn != nil {
			f.conn.queued--
			l.forgetLocked(f.conn)
		}
	}
	jobs := l.jobs
	l.jobs = l.spareJobs
	return jobs
}

// putBack makes jobs the first ones of the next turn.
func (l *eventLoop) putBack(jobs []job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.jobs = slices.Insert(l.jobs, 0, jobs...)
}

// add makes the segments of c go through the loop.
func (l *eventLoop) add(c *loopConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns[c.key], c.removed = c, false
}

// remove undoes add as soon as no segment of c is waiting, so that none overtakes another.
func (l *eventLoop) remove(c *loopConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.removed = true
	l.forgetLocked(c)
}

func (l *eventLoop) forgetLocked(c *loopConn) {
	if c.removed && c.queued == 0 && l.conns[c.key] == c { // a new connection may have its ports
		delete(l.conns, c.key)
	}
}

// interrupt ends the loop's connections, and those that come later.
func (l *eventLoop) interrupt() {
	l.post(jobFunc(func() {
		l.closing = true
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, c := range l.conns {
			l.jobs = append(l.jobs, c)
		}
	}))
}

// stop resets the stack's connections. It ends the goroutines of stack and loop after the
// waiting frames and jobs.
func (l *eventLoop) stop() {
	close(l.done)
	l.udp.Close()
	l.stack.Destroy()
	l.mu.Lock()
	l.stopped = true
	for l.claimed {
		l.idle.Wait()
	}
	l.mu.Unlock()
	close(l.handOver)
	l.sockets.close()
	l.running.Wait()
}

// A connection is identified by its addresses as the stack sees them.
type connection struct{ local, remote netip.AddrPort }
