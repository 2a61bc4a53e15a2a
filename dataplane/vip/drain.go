package vip

import (
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/netutil/udpflow"
)

// A releaser is a [Backend] that hands UDP flows over to other backends while it drains.
type releaser interface {
	// Releases reports whether a flow has to move. It runs on the packet path.
	Releases(flow *udpflow.Exchange) bool
}

// releases reports whether b, which may be nil, hands a UDP flow over.
func releases(b Backend, flow *udpflow.Exchange) bool {
	r, ok := b.(releaser)
	return ok && r.Releases(flow)
}

func (r *restoredBackend) Releases(flow *udpflow.Exchange) bool {
	b := r.found.Load()
	return b != nil && releases(*b, flow)
}

// retire makes the client's next datagram start a new flow. f goes on translating the late answers of its backend,
// until that is gone or f times out.
func (t *Table) retire(f *flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !f.dropped {
		t.index.Load().remove(&f.outKey, f.outHash, f)
		t.tables.store.remove(f) // the next process restores one flow for each key
	}
}

// datagrams returns the number of datagrams in a UDP super-packet. frame is p with its metadata.
func (p *packet) datagrams(frame []byte) int {
	m := pkt.ParseMeta(frame)
	if m.GSO != pkt.GSOUDP || m.GSOSize == 0 {
		return 1
	}
	return (p.DataLen() + int(m.GSOSize) - 1) / int(m.GSOSize)
}
