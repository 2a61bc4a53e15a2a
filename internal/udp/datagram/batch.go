package datagram

import (
	"sync"
	"sync/atomic"
)

const (
	// Headroom is the number of bytes before the data of a queued run: for offload metadata, IPv6 and UDP.
	Headroom = 64
	// A run that leaves in one piece has at most this many datagrams and bytes. Linux 5.10 refuses 64 full datagrams.
	maxRunCount, maxRunBytes = 63, 65000
	// A batch is sent when it has this many runs or bytes.
	maxQueued, batchBytes = 64, 160 << 10
)

// A Queued is a run in a batch.
type Queued struct {
	Run
	Frame []byte // Headroom bytes that the sender may use, and then Data
	To    Sender
	Lost  func(Run, error) // gets the datagrams that could not be sent
}

// sendEach sends the datagrams one by one, for a connection without UDP_SEGMENT. l is as for sendTwice.
func (q *Queued) sendEach(l Listener, send func(Run) error) {
	for r := range q.Split(1) {
		if err := sendTwice(l, nil, func() error { return send(r) }); err != nil {
			q.Lost(r, err)
		}
	}
}

// sendTwice repeats a failed send, because a socket reports an ICMP error about an earlier datagram instead of sending
// the next one. l gets such errors, and may be nil. failed is the error of the caller's own first try, or nil.
func sendTwice(l Listener, failed error, send func() error) error {
	if failed == nil {
		if failed = send(); failed == nil {
			return nil
		}
	}
	err := send()
	if err == nil && l != nil && (IsICMP(failed) || IsUnreachable(failed)) {
		l.Fail(failed)
	}
	return err
}

// A Batch collects copies of datagrams until Flush. It joins consecutive datagrams of a flow into a run. It is for one
// goroutine, and the zero value is ready. An empty batch holds no memory.
type Batch struct{ m *batchMemory }

type batchMemory struct {
	queued []Queued
	buf    []byte
}

var batches = sync.Pool{New: func() any { return &batchMemory{make([]Queued, 0, maxQueued), make([]byte, 0, batchBytes)} }}

// Add queues a copy of r. A full batch is sent first. lost is the same for all runs of a sender.
func (b *Batch) Add(to Sender, r Run, lost func(Run, error)) {
	if r.Count() == 1 { // most runs need no iterator
		b.add(to, Run{r.Data, len(r.Data), r.TOS}, lost)
		return
	}
	for piece := range r.Split(runCount(r.Size)) {
		b.add(to, piece, lost)
	}
}

// runCount returns how many datagrams of a size fit into a run.
func runCount(size int) int { return max(min(maxRunCount, maxRunBytes/size), 1) }

func (b *Batch) add(to Sender, r Run, lost func(Run, error)) {
	if b.m != nil && (len(b.m.queued) == maxQueued || len(b.m.buf)+Headroom+len(r.Data) > batchBytes) {
		b.Flush()
	}
	if b.m == nil {
		b.m = batches.Get().(*batchMemory)
	}
	m := b.m
	if n := len(m.queued); n == 0 || !m.queued[n-1].isContinuedBy(to, r) {
		at := len(m.buf)
		m.buf = m.buf[:at+Headroom]
		m.queued = append(m.queued, Queued{Size: r.Size, TOS: r.TOS, Frame: m.buf[at:], To: to, Lost: lost})
	}
	m.buf = append(m.buf, r.Data...)
	last := &m.queued[len(m.queued)-1]
	// The flush above keeps buf within its capacity, so append has not moved it, and Frame grows over the new bytes.
	last.Frame = last.Frame[:len(last.Frame)+len(r.Data)]
	last.Data = last.Frame[Headroom:]
}

// isContinuedBy reports whether the receiver would cut the joined run into the same datagrams.
func (q *Queued) isContinuedBy(to Sender, r Run) bool {
	// The receiver cuts after every q.Size bytes. So only the last datagram may be shorter, and an empty one would vanish.
	if q.To != to || q.TOS != r.TOS || r.Size == 0 || r.Size > q.Size || len(q.Data)%q.Size != 0 {
		return false
	}
	return (r.Size == q.Size || r.Size == len(r.Data)) && len(q.Data)+len(r.Data) <= runCount(q.Size)*q.Size
}

// Flush sends the queued runs, in their order.
func (b *Batch) Flush() {
	m := b.m
	if m == nil {
		return
	}
	b.m = nil
	for rest := m.queued; len(rest) > 0; {
		rest = rest[rest[0].To.SendRuns(rest):]
	}
	clear(m.queued)
	m.queued, m.buf = m.queued[:0], m.buf[:0]
	batches.Put(m)
}

// Deliver passes r to a receiver, and sends the result at once.
func Deliver(to Receiver, r Run) {
	var out Batch
	to.Receive(&out, r)
	out.Flush()
}

// Batches is a [Batch] for several goroutines. A flow always uses the same shard, and so keeps its order. The
// zero value is ready.
type Batches struct {
	shards [8]struct {
		mu    sync.Mutex
		used  atomic.Bool
		batch Batch
	}
}

// Pass passes r to a receiver. flow is any number that is the same for all runs of a flow. If Pass returns true, the
// caller must call Flush. Otherwise an earlier caller will flush.
func (b *Batches) Pass(flow uint16, to Receiver, r Run) (flush bool) {
	s := &b.shards[int(flow)%len(b.shards)]
	s.mu.Lock()
	defer s.mu.Unlock()
	to.Receive(&s.batch, r)
	return !s.used.Swap(true)
}

// Flush sends the queued runs of all callers.
func (b *Batches) Flush() {
	for i := range b.shards {
		// This check needs no lock: a Pass that sets used afterwards tells its own caller to flush.
		if s := &b.shards[i]; s.used.Load() {
			s.mu.Lock()
			s.batch.Flush()
			s.used.Store(false)
			s.mu.Unlock()
		}
	}
}
