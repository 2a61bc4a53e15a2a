package wire

import (
	"sync"

	"github.com/ovnd/ovnd/crypto/aead"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/udp/gso"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// Limits of a batch: runs, and their bytes. More would leave the cache before they are sent.
const (
	maxBatchRuns  = gso.MaxBatch
	maxBatchBytes = 4 * maxRunBytes
)

// A batch collects the datagrams of one path, to send them with one system call. So the woken
// receiver interrupts the sender only once.
type batch struct {
	path *path       // nil while it is empty
	runs []sendq.Run // in buf, one after the other
	used int         // bytes of buf
	buf  [maxBatchBytes]byte
}

var batches = sync.Pool{New: func() any { return &batch{runs: make([]sendq.Run, 0, maxBatchRuns)} }}

// add adds the wire packets of a super-packet. It sends the batch whenever that is full.
func (b *batch) add(p *path, plan *pkt.Plan, flow sendq.Flows) {
	var header [aead.HeaderLen]byte
	size := plan.Len() + overhead
	for first, step := 0, runLength(size); first < plan.Count(); first += step {
		end := min(first+step, plan.Count())
		r := b.runFor(p, size, end-first)
		n := plan.Put(b.buf[b.used:], header[:], aead.TagLen, first, end)
		r.Data = r.Data[:len(r.Data)+n]
		r.Flows |= flow
		b.used += n
	}
}

// runFor returns the last run if count more datagrams of size bytes can follow in it, or else a new one.
func (b *batch) runFor(p *path, size, count int) *sendq.Run {
	if b.path != p || len(b.runs) == maxBatchRuns || b.used+count*size > len(b.buf) {
		b.send()
		b.path = p
	}
	if n := len(b.runs); n > 0 {
		if r := &b.runs[n-1]; r.Size == size && len(r.Data)%size == 0 && r.Count()+count <= runLength(size) {
			return r
		}
	}
	b.runs = append(b.runs, sendq.Run{Data: b.buf[b.used:b.used], Size: size})
	return &b.runs[len(b.runs)-1]
}

// send seals and sends the datagrams, and empties the batch.
func (b *batch) send() {
	if b.path == nil {
		return
	}
	for runs := b.runs[:b.seal()]; len(runs) > 0; {
		runs = runs[b.path.sendRuns(runs):]
	}
	b.path, b.runs = nil, b.runs[:0]
	b.used = 0
}

// sendRuns sends or drops one or more of the runs, counts their datagrams, and returns their number.
func (p *path) sendRuns(runs []sendq.Run) (done int) {
	udp, to := &p.socket.udp, *p.to.Load()
	if len(runs) > 1 && p.segments() && udp.admits(runs) {
		if done, err := udp.write(runs, to); err == nil {
			for _, r := range runs[:done] {
				p.count(r, r.Count())
			}
			return done
		}
	}
	first := runs[0]
	first.To = to
	sent, _ := udp.send(first, func() (int, error) { return p.writeRun(first) }) // all errors have one counter
	p.count(first, sent)
	return 1
}

// segments reports whether the kernel cuts runs into datagrams on this path.
func (p *path) segments() bool { return p.socket.udp.segments && !p.noGSO.Active() }

// writeRun gives a run to the kernel, and returns the number of datagrams that it has taken.
func (p *path) writeRun(r sendq.Run) (sent int, err error) {
	return p.noGSO.Send(r.Data, r.Size, p.socket.udp.segments, func(data []byte) error {
		_, err := p.socket.udp.write([]sendq.Run{{Data: data, Size: r.Size}}, r.To)
		return err
	})
}

// count counts some datagrams of a run as sent, and the others as dropped.
func (p *path) count(r sendq.Run, sent int) {
	counters := p.link.cfg.Counters
	counters.sent(sent, min(len(r.Data), sent*r.Size)-sent*overhead)
	if sent < r.Count() {
		counters.Drop(DropSend, r.Count()-sent)
	}
}

// seal returns the number of runs that it has sealed. It drops the others: the key is used up.
func (b *batch) seal() (sealed int) {
	for _, r := range b.runs {
		if b.path.seal(datagramPacket, r.Data, r.Size) {
			sealed++
		} else {
			b.path.link.cfg.Counters.Drop(DropSend, r.Count())
			b.path.link.Abort()
		}
	}
	return sealed
}

// A heldBatch has the datagrams between [Link.Hold] and [Link.Release].
type heldBatch struct {
	mu    sync.Mutex
	batch *batch // nil after Release, so an idle link holds no buffer
}
