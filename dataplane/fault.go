package dataplane

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/fault"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/netutil/shaper"
	"github.com/ovnd/ovnd/internal/syncs"
)

/* Faults

Each packet of this node's ports passes the faults of its network after NAT (package fault). A network without faults
costs one load of a nil pointer. The packets that a fault does not drop all wait at the faultRunner, even for no time,
so that they stay in order. */

const (
	// maxDelayedBytes limits the memory of the packets that wait for all faults of a node. Each counts with
	// delayedOverhead more.
	maxDelayedBytes = 64 << 20
	delayedOverhead = 128
	// maxSpread is how long the first segment of a super-packet may wait for the last, so that it stays whole.
	maxSpread = time.Millisecond
	// releaseBatch is how many super-packets the faultRunner forwards before it sends them.
	releaseBatch = 16
)

// SetFaults replaces the faults of all networks. They apply to each packet that the switch reads after the call.
// The packets that wait for a fault that has ended go on at once.
func (s *Switch) SetFaults(faults []*fault.Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return
	}
	s.faults = faults
	for id := range s.nets {
		s.publishLocked(id)
	}
	s.waitForReaders()
	s.delayed.releaseExcept(faults)
}

// FaultsBetween returns the faults on either direction of a flow between two endpoints of a network. protocol is
// the number in the IP header.
func (s *Switch) FaultsBetween(networkID string, protocol uint8, client, server netip.AddrPort) []*fault.Fault {
	if n := s.table.Load().networks[networkID]; n != nil {
		return n.faults.Between(protocol, client, server)
	}
	return nil
}

// faultTableLocked returns the faults of a network, or nil.
func (s *Switch) faultTableLocked(snap *directory.Snapshot) *fault.Table {
	if len(s.faults) == 0 || isStar(snap) {
		return nil
	}
	names := make(map[netip.Addr]string)
	for _, p := range s.ports {
		if p == nil || p.cfg.NetworkID != snap.ID {
			continue
		}
		isBalancer := p.stack != nil && p.stack.vips
		for _, addr := range p.cfg.Addrs {
			if !isBalancer {
				names[addr] = p.cfg.Name
			}
		}
	}
	return fault.NewTable(s.faults, snap, names)
}

// impair drops or delays a packet, and returns false if no fault applies to it.
func (f *forwarder) impair(p *packet) bool {
	var balancer fault.Balancer
	if port := p.net.from.balancer; port != nil {
		balancer, _ = port.stack.balancer.(fault.Balancer)
	}
	line, ok := p.net.faults.LineOf(p.ip, balancer)
	if !ok {
		return false
	}
	f.segments = f.segments[:0]
	for range p.plan.Count() - 1 {
		f.segments = append(f.segments, fault.Fate{Size: p.plan.Len()})
	}
	f.segments = append(f.segments, fault.Fate{Size: p.plan.LastLen()})
	now := time.Now()
	by := line.Send(f.segments, now)

	first, last := f.segments[0].Wait, f.segments[len(f.segments)-1].Wait
	hasDrops := slices.ContainsFunc(f.segments, func(s fault.Fate) bool { return s.Verdict != shaper.Arrives })
	if hasDrops || last-first > maxSpread {
		f.impairSegments(p, by, now)
	} else {
		f.delay(delayedFrame{port: p.port, by: by, frame: cloneFrame(p.data()), packets: len(f.segments)}, now.Add(last))
	}
	return true
}

// impairSegments splits a super-packet whose segments have different fates.
func (f *forwarder) impairSegments(p *packet, by *fault.Fault, now time.Time) {
	for i, s := range f.segments {
		switch s.Verdict {
		case shaper.Lost:
			f.drop(p.port, DropFault, 1)
		case shaper.QueueFull:
			f.drop(p.port, DropFaultQueue, 1)
		case shaper.Arrives:
			frame := make([]byte, pkt.MetaLen+s.Size) // metadata of a complete packet: zeros
			p.plan.Put(frame[pkt.MetaLen:], nil, 0, i, i+1)
			f.delay(delayedFrame{port: p.port, by: by, frame: frame, packets: 1}, now.Add(s.Wait))
		}
	}
}

func (f *forwarder) delay(d delayedFrame, due time.Time) {
	if !f.sw.delayed.add(d, due) {
		f.drop(d.port, DropFaultQueue, d.packets)
		d.free()
	}
}

// A delayedFrame is a super-packet that waits for a fault.
type delayedFrame struct {
	port    *Port // its sender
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

	mu    sync.Mutex
	queue shaper.Queue[delayedFrame]
	bytes int // at most maxDelayedBytes
}

func newFaultRunner(s *Switch, shard int) *faultRunner {
	return &faultRunner{forwarder: newForwarder(s, shard, nil), earlier: make(chan struct{}, 1)}
}

// add takes a packet over. It returns false if there is no room.
func (r *faultRunner) add(d delayedFrame, due time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.bytes+d.memory() > maxDelayedBytes {
		return false
	}
	if r.queue.Len() == 0 || due.Before(r.queue.NextDue()) {
		syncs.Signal(r.earlier)
	}
	r.queue.Push(d, due)
	r.bytes += d.memory()
	d.port.account.held.Add(int64(d.packets))
	return true
}

// removedLocked accounts for a packet that has left the queue.
func (r *faultRunner) removedLocked(d delayedFrame) {
	r.bytes -= d.memory()
	d.port.account.held.Add(-int64(d.packets))
}

// releaseExcept makes the packets due that wait for other faults than these.
func (r *faultRunner) releaseExcept(faults []*fault.Fault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for _, d := range r.queue.Take(func(d delayedFrame) bool { return !slices.Contains(faults, d.by) }) {
		r.queue.Push(d, now)
	}
	syncs.Signal(r.earlier)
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
		p := packet{net: r.network(d.port), port: d.port, src: d.port.cfg.MAC, frame: d.frame}
		if p.net == nil || p.parse() != nil { // parsed before
			r.drop(d.port, DropNoNetwork, d.packets)
			continue
		}
		p.lookup()
		if r.permits(&p) {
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
