package wire

import (
	"errors"
	"sync"
	"syscall"

	"github.com/ovnd/ovnd/crypto/aead"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/netutil/gso"
)

// Limits of a batch: runs, and their bytes. More would leave the cache before they are sent.
const (
	maxBatchRuns  = gso.MaxBatch
	maxBatchBytes = 4 * maxRunBytes
)

// A batch collects the datagrams of one path, to send them with one system call. So the woken
// receiver interrupts the sender only once.
type batch struct {
	path *path // nil while it is empty
	runs []run // in buf, one after the other
	used int   // bytes of buf
	buf  [maxBatchBytes]byte
}

// A run is the datagrams of one send with UDP_SEGMENT. All but the last have size bytes.
type run struct {
	data []byte
	size int
}

func (r run) count() int { return (len(r.data) + r.size - 1) / r.size }

var batches = sync.Pool{New: func() any { return &batch{runs: make([]run, 0, maxBatchRuns)} }}

// add adds the wire packets of a super-packet. It sends the batch whenever that is full.
func (b *batch) add(p *path, plan *pkt.Plan) {
	var header [aead.HeaderLen]byte
	size := plan.Len() + overhead
	for first, step := 0, runLength(size); first < plan.Count(); first += step {
		end := min(first+step, plan.Count())
		r := b.runFor(p, size, end-first)
		n := plan.Put(b.buf[b.used:], header[:], aead.TagLen, first, end)
		r.data = r.data[:len(r.data)+n]
		b.used += n
	}
}

// runFor returns the last run if count more datagrams of size bytes can follow in it, or else a new one.
func (b *batch) runFor(p *path, size, count int) *run {
	if b.path != p || len(b.runs) == maxBatchRuns || b.used+count*size > len(b.buf) {
		b.send()
		b.path = p
	}
	if n := len(b.runs); n > 0 {
		if r := &b.runs[n-1]; r.size == size && len(r.data)%size == 0 && r.count()+count <= runLength(size) {
			return r
		}
	}
	b.runs = append(b.runs, run{b.buf[b.used:b.used], size})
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
func (p *path) sendRuns(runs []run) (done int) {
	udp, to, counters := &p.socket.udp, *p.to.Load(), p.link.cfg.Counters
	first := runs[0]
	if udp.segments && !p.noGSO.Active() {
		sent, err := udp.write(runs, to)
		for _, r := range runs[:sent] {
			counters.sent(r.count(), len(r.data)-r.count()*overhead)
		}
		if err == nil {
			return sent
		}
		singlesMayPass := gso.Refused(err) || errors.Is(err, syscall.EMSGSIZE) // as fragments
		if first.count() == 1 || !singlesMayPass {
			counters.Drop(DropSend, first.count())
			return 1
		}
	}
	_, _ = p.noGSO.Send(first.data, first.size, func(datagram []byte) error {
		_, err := udp.write([]run{{datagram, len(datagram)}}, to)
		if err == nil {
			counters.sent(1, len(datagram)-overhead)
		} else {
			counters.Drop(DropSend, 1)
		}
		return err
	})
	return 1
}

// seal returns the number of runs that it has sealed. It drops the others: the key is used up.
func (b *batch) seal() (sealed int) {
	for _, r := range b.runs {
		if b.path.seal(datagramPacket, r.data, r.size) {
			sealed++
		} else {
			b.path.link.cfg.Counters.Drop(DropSend, r.count())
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
