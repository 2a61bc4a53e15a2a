package wire

import (
	"sync"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

const (
	// MTU is the largest packet that travels in a datagram. With IPv6 outside it needs a path of
	// 1,476 bytes, with IPv4 one of 1,456. Larger packets take the TLS connection.
	MTU = 1400

	// A run is the wire packets of one send, or of one frame.
	maxRunPackets = 64
	maxRunBytes   = 65000
	runHeaderLen  = frameHeaderLen + 2
	// bufferLen holds a run with room for metadata before each packet, or a super-packet.
	bufferLen = pkt.MaxIP + maxRunPackets*pkt.MetaLen + runHeaderLen
)

var buffers = sync.Pool{New: func() any { return new([bufferLen]byte) }}

// Send sends super-packets, each after its virtio metadata. It neither blocks nor keeps them.
func (l *Link) Send(frames [][]byte) {
	b := batches.Get().(*batch)
	defer batches.Put(b)
	for _, frame := range frames {
		l.route(b, frame)
	}
	b.send()
}

// Hold is like Send, but the datagrams may wait for those of further calls. If it returns true, the
// caller must call Release soon.
func (l *Link) Hold(frame []byte) (release bool) {
	h := &l.held
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.batch == nil {
		h.batch, release = batches.Get().(*batch), true
	}
	l.route(h.batch, frame)
	return release
}

// Release sends the datagrams of Hold.
func (l *Link) Release() {
	h := &l.held
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.batch != nil {
		h.batch.send()
		batches.Put(h.batch)
		h.batch = nil
	}
}

// route adds a frame to a batch of datagrams, or to the queue of the TLS connection.
func (l *Link) route(b *batch, frame []byte) {
	p := l.path.Load()
	plan, flow, ok := planOf(frame)
	switch {
	case !ok:
		l.cfg.Counters.Drop(DropMalformed, 1)
	case p != nil && p.usable(l.now()) && plan.Len() <= MTU && !l.staysInOrder(frame):
		b.add(p, &plan, flow)
	default:
		l.enqueue(&plan)
	}
}

// staysInOrder reports whether a valid frame takes the TLS connection at any size. A task's fragments are
// larger than MTU, except for the last one, which would overtake them. A guest can hold only
// a few fragments that come early.
func (l *Link) staysInOrder(frame []byte) bool {
	ip := encap.IPv4(frame[pkt.MetaLen:])
	if !l.cfg.Manager {
		return false
	}
	return ip.MoreFragments() || ip.FragmentOffset() != 0
}

func planOf(frame []byte) (plan pkt.Plan, flow sendq.Flows, ok bool) {
	if len(frame) < pkt.MetaLen {
		return plan, 0, false
	}
	ip, err := encap.ParseIP(frame[pkt.MetaLen:])
	if err != nil || ip.Is6() {
		return plan, 0, false
	}
	plan, err = pkt.NewPlan(pkt.ParseMeta(frame), ip)
	plan.LeavePartial() // the tag protects more
	return plan, sendq.IPFlow(ip.FlowHash(), ip.Protocol), err == nil
}

// CountPackets returns the number of wire packets that a frame stands for.
func CountPackets(frame []byte) int {
	plan, _, _ := planOf(frame)
	return max(plan.Count(), 1)
}

// runLength returns how many packets of a size fit in a run.
func runLength(size int) int { return max(1, min(maxRunPackets, maxRunBytes/size)) }
