package dataplane

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/packet/netem"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// maxDelayedBytes limits the memory of the packets that wait for one fault. Each counts with delayedOverhead more.
	maxDelayedBytes = 64 << 20
	delayedOverhead = 128
	// releaseBatch is how many super-packets the faultRunner forwards before it sends them.
	releaseBatch = 16
	// flushTimeout limits how long a port that closes waits for the faultRunner.
	flushTimeout = time.Second
)

// A delayedFrame is a super-packet that waits for a fault.
type delayedFrame struct {
	port    *Port // its sender, or the receiver of a copy
	isCopy  bool  // of a multicast or broadcast packet
	macs    ether.Addrs
	by      *fault.Fault
	frame   []byte
	packets int
}

// cloneFrame returns a copy. A large one is from a pool, so that a fast flow makes little garbage.
func cloneFrame(frame []byte) []byte {
	if len(frame) < pkt.MaxSuper/2 {
		return append(make([]byte, 0, len(frame)), frame...)
	}
	return append(largeFrames.Get().(*[pkt.MaxSuper]byte)[:0], frame...)
}

func (d delayedFrame) free() {
	if cap(d.frame) == pkt.MaxSuper {
		largeFrames.Put((*[pkt.MaxSuper]byte)(d.frame[:pkt.MaxSuper]))
	}
}

func (d delayedFrame) memory() int { return cap(d.frame) + delayedOverhead }

// A faultRunner holds the packets that faults delay, and forwards them when they are due. It sleeps while there are none.
type faultRunner struct {
	forwarder
	earlier chan struct{} // the first packet is due earlier than before

	mu      sync.Mutex
	queue   netem.Queue[delayedFrame]
	bytes   map[*fault.Fault]int     // at most maxDelayedBytes each
	senders map[*Port]*delayedSender // those with packets in the queue
}

// A delayedSender sums up the waiting super-packets of a port.
type delayedSender struct {
	frames   int
	lastDue  time.Time
	flushing bool          // further packets are due at once
	empty    chan struct{} // closed when the last one has left the queue
}

func newFaultRunner(s *Switch, shard int) *faultRunner {
	return &faultRunner{
		forwarder: newForwarder(s, shard, nil), earlier: make(chan struct{}, 1),
		bytes: make(map[*fault.Fault]int), senders: make(map[*Port]*delayedSender),
	}
}

// add takes a packet over. It returns false if there is no room.
func (r *faultRunner) add(d delayedFrame, due time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.bytes[d.by]+d.memory() > maxDelayedBytes {
		return false
	}
	sender := r.senders[d.port]
	if sender == nil {
		sender = &delayedSender{empty: make(chan struct{})}
		r.senders[d.port] = sender
	}
	if sender.flushing {
		due = time.Now()
	}
	sender.frames++
	if due.After(sender.lastDue) {
		sender.lastDue = due
	}
	if r.queue.Len() == 0 || due.Before(r.queue.NextDue()) {
		wakeup.Signal(r.earlier)
	}
	r.queue.Push(d, due)
	r.bytes[d.by] += d.memory()
	d.port.account.held.Add(int64(d.packets))
	return true
}

// removedLocked accounts for a packet that has left the queue.
func (r *faultRunner) removedLocked(d delayedFrame) {
	r.bytes[d.by] -= d.memory()
	if r.bytes[d.by] == 0 {
		delete(r.bytes, d.by)
	}
	sender := r.senders[d.port]
	sender.frames--
	if sender.frames == 0 {
		close(sender.empty)
		delete(r.senders, d.port)
	}
	d.port.account.held.Add(-int64(d.packets))
}

// senderAt returns a copy of a port's state. ok is false if none of its packets wait.
func (r *faultRunner) senderAt(p *Port) (_ delayedSender, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if sender := r.senders[p]; sender != nil {
		return *sender, true
	}
	return delayedSender{}, false
}

// releaseExcept makes the packets due that wait for other faults than these.
func (r *faultRunner) releaseExcept(faults []*fault.Fault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.releaseEarlyLocked(func(d delayedFrame) bool { return !slices.Contains(faults, d.by) })
}

// releaseEarlyLocked makes the packets due that match.
func (r *faultRunner) releaseEarlyLocked(match func(delayedFrame) bool) {
	now := time.Now()
	for _, d := range r.queue.Take(match) {
		r.queue.Push(d, now)
	}
	wakeup.Signal(r.earlier)
}

// flushFrom forwards the waiting packets of a port now, and returns when they are sent.
func (r *faultRunner) flushFrom(p *Port) {
	empty := r.releaseFrom(p)
	if empty == nil {
		return
	}
	select {
	case <-empty:
		r.sw.waitForReaders() // the runner may still have the last batch
	case <-time.After(flushTimeout):
	}
}

// releaseFrom makes the packets of a port due. It returns [delayedSender.empty], or nil if there are none.
func (r *faultRunner) releaseFrom(p *Port) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	sender := r.senders[p]
	if sender == nil {
		return nil
	}
	sender.flushing = true
	r.releaseEarlyLocked(func(d delayedFrame) bool { return d.port == p })
	return sender.empty
}

// dropFrom drops the packets of a port that no worker uses any more.
func (r *faultRunner) dropFrom(p *Port) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, d := range r.queue.Take(func(d delayedFrame) bool { return d.port == p }) {
		r.removedLocked(d)
		p.account.ledgers[r.shard].drop(DropPortDown, d.packets)
	}
}

func (r *faultRunner) run(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-r.earlier:
		case <-timer.C:
		}
		if next := r.release(); !next.IsZero() {
			timer.Reset(time.Until(next))
		}
	}
}

// release forwards some packets that are due. It returns when the next one is, or the zero time.
func (r *faultRunner) release() time.Time {
	r.epoch.enter()
	defer r.epoch.leave()
	var batch [releaseBatch]delayedFrame
	due, next := r.takeDue(batch[:0])
	for _, d := range due {
		p := packet{net: r.network(d.port), port: d.port, src: d.port.cfg.MAC, macs: d.macs, frame: d.frame}
		if p.net == nil || p.parse() != nil { // parsed before
			r.drop(d.port, DropNoNetwork, d.packets)
			continue
		}
		if d.isCopy {
			g := r.groupPacketOf(&p)
			r.deliverCopy(&g, d.port)
			continue
		}
		p.lookup()
		if (!p.to.byMAC || r.checkRouter(&p)) && r.permits(&p) { // the address may have lost its port meanwhile
			r.nextHop(&p)
		}
	}
	r.flush()
	for _, d := range due {
		d.free()
	}
	return next
}

// takeDue fills a batch up to its capacity.
func (r *faultRunner) takeDue(batch []delayedFrame) (_ []delayedFrame, next time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for now := time.Now(); len(batch) < cap(batch); {
		d, _, ok := r.queue.Pop(now)
		if !ok {
			break
		}
		r.removedLocked(d)
		batch = append(batch, d)
	}
	return batch, r.queue.NextDue()
}
