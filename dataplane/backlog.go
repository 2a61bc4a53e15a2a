package dataplane

import (
	"cmp"
	"slices"
	"time"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

/* Sparse flows pass bulk flows, as in fq_codel (RFC 8290 §1.3).

A TUN queue is first in, first out, and a flow that sends faster than the worker forwards keeps
a megabyte there. So the worker reads such a queue ahead: bulk data waits in the worker's backlog
instead, and other packets leave at once. The data leaves the cache meanwhile, which costs 5 % of
the throughput. Therefore a queue is read ahead only while its port has sparse flows too. */

const (
	// maxBacklog limits the frames of a backlog. Further ones wait in the TUN queue.
	maxBacklog = 64
	// sparseFrame is the size in bytes up to which a frame may pass those of other flows.
	sparseFrame = 16 << 10
	// sparseTimeout is how long a queue is read ahead after a packet of a sparse flow.
	sparseTimeout = time.Second
	// shortTurns is the number of turns after such a packet in which only one frame of the backlog
	// leaves, so that the answer does not wait for a whole batch.
	shortTurns = 4
)

// A backlog holds frames that were read ahead from one queue of a port. Like those in the queue,
// they are neither checked nor counted yet.
type backlog struct {
	port       *Port // nil: no queue is read ahead
	queue      int
	frames     []heldFrame // the oldest first
	spare      [][]byte    // memory of frames that have left
	shortTurns int         // that remain
	bulkFlows  [64]uint32  // hashes of flows that have sent a large frame, by their low bits
}

type heldFrame struct {
	data   []byte
	macs   ether.Addrs
	memory []byte // of the read that brought it
	flow   uint32 // hash
}

// classify returns the hash of a frame's flow, and records whether the flow is bulk or sparse.
func (w *worker) classify(p *Port, frame []byte) (flow uint32) {
	ip, err := encap.ParseIP(frame[min(pkt.MetaLen, len(frame)):])
	if err != nil {
		return 0
	}
	b := &w.backlog
	flow = ip.FlowHash()
	known := &b.bulkFlows[flow%uint32(len(b.bulkFlows))]
	switch {
	case len(frame) > sparseFrame:
		*known = flow
	case *known != flow && hasData(&ip):
		p.writers[w.shard].history.sparseAt = time.Now()
		b.shortTurns = shortTurns
	}
	return flow
}

func (w *worker) hasSparseFlows(p *Port) bool {
	return time.Since(p.writers[w.shard].history.sparseAt) < sparseTimeout
}

// startBacklog starts to read queue i of p ahead, if that helps sparse flows and the backlog is
// free. The queue still has bulk data at the end of its turn.
func (w *worker) startBacklog(p *Port, i int) {
	if w.backlog.port == nil && w.hasSparseFlows(p) {
		w.backlog.port, w.backlog.queue = p, i
	}
}

// isOf reports whether queue i of p is read ahead.
func (b *backlog) isOf(p *Port, i int) bool { return b.port == p && b.queue == i }

// serveBacklog is the turn of the queue that is read ahead: first its sparse flows, then some
// frames of the backlog.
func (w *worker) serveBacklog() {
	b := &w.backlog
	e := w.sw.entryOf(b.port)
	if e == nil {
		w.dropBacklog()
		return
	}
	if w.hasSparseFlows(b.port) {
		e = w.readAhead(e)
	}
	n := min(len(b.frames), bulkBatch)
	if b.shortTurns > 0 {
		b.shortTurns--
		n = min(n, 1)
	}
	for _, f := range b.frames[:n] {
		w.forward(e, f.data, f.macs)
	}
	w.flush()
	b.remove(n)
}

// readAhead reads the backlog's queue until it is empty, the backlog is full or the turn is over.
// It returns the port's entry in a table that is not older than the frames.
func (w *worker) readAhead(e *entry) *entry {
	b, q := &w.backlog, e.port.queues[w.backlog.queue]
	for packets, sent := 0, 0; packets < turnPackets && sent < turnBytes && len(b.frames)+bulkBatch <= maxBacklog; {
		w.tunReader.begin(bulkBatch)
		frames, err := w.tunReader.read(q)
		e = cmp.Or(w.sw.entryOf(e.port), e)
		for _, memory := range frames {
			frame, macs := w.unframe(e, memory)
			if frame == nil {
				continue
			}
			if f := (heldFrame{frame, macs, memory, w.classify(e.port, frame)}); b.mustWait(f) {
				b.hold(f, w.tunReader)
			} else {
				w.forward(e, frame, macs)
				sent += len(frame)
			}
		}
		w.flush()
		packets += bulkBatch
		if err != nil {
			w.stopReading(e, q, err)
			break
		}
	}
	return e
}

// mustWait reports whether a frame is large, or follows one of its flow that waits.
func (b *backlog) mustWait(f heldFrame) bool {
	return len(f.data) > sparseFrame || slices.ContainsFunc(b.frames, func(o heldFrame) bool { return o.flow == f.flow })
}

// hold adds a frame of r's last read, without copying it.
func (b *backlog) hold(f heldFrame, r *tunReader) {
	if len(b.spare) == 0 {
		b.spare = append(b.spare, make([]byte, ether.MaxFrame))
	}
	last := len(b.spare) - 1
	r.exchange(f.memory, b.spare[last])
	b.spare = b.spare[:last]
	b.frames = append(b.frames, f)
}

// remove removes the oldest n frames. An empty backlog belongs to no queue.
func (b *backlog) remove(n int) {
	for _, f := range b.frames[:n] {
		b.spare = append(b.spare, f.memory[:ether.MaxFrame])
	}
	b.frames = slices.Delete(b.frames, 0, n)
	if len(b.frames) == 0 {
		b.port = nil
	}
}

// dropBacklog drops the frames of a port that was closed.
func (w *worker) dropBacklog() {
	l := &w.sw.strays[w.shard]
	for _, f := range w.backlog.frames {
		l.portIn.add(1, len(f.data))
		l.drop(DropPortDown, 1)
	}
	w.backlog.remove(len(w.backlog.frames))
}
