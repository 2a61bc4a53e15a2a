package netstack

import (
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// A rawPeer exchanges hand-made TCP segments with a host.
type rawPeer struct {
	t        *testing.T
	host     *host
	from, to netip.AddrPort
	received chan encap.TCP
}

func newRawPeer(t *testing.T) *rawPeer {
	p := &rawPeer{t: t, from: netip.MustParseAddrPort("10.10.0.20:4242"), received: make(chan encap.TCP, 4096)}
	p.host = newHost(t, "10.10.0.11", 1450, func(frames [][]byte) {
		for _, f := range frames {
			ip, err := encap.ParseIP(slices.Clone(f[pkt.MetaLen:]))
			if err != nil || ip.Protocol != encap.ProtocolTCP {
				continue // router solicitations
			}
			p.received <- encap.TCP(ip.Payload())
		}
	})
	p.to = netip.AddrPortFrom(p.host.addr, 80)
	return p
}

// sendSegment sends a segment.
func (p *rawPeer) sendSegment(seq, ack uint32, flags, window uint16, payload []byte) {
	size := encap.IPv4HeaderLen + encap.TCPHeaderLen + len(payload)
	frame := make([]byte, pkt.MetaLen+size)
	pkt.Meta{Flags: pkt.DataValid}.Put(frame)
	encap.PutIPv4(frame[pkt.MetaLen:], p.from.Addr(), p.to.Addr(), encap.ProtocolTCP, size-encap.IPv4HeaderLen)
	tcp := encap.TCP(frame[pkt.MetaLen+encap.IPv4HeaderLen:])
	be := func(at int, v uint16) { tcp[at], tcp[at+1] = byte(v>>8), byte(v) }
	be(0, p.from.Port())
	be(2, p.to.Port())
	tcp.SetSeq(seq)
	be(8, uint16(ack>>16))
	be(10, uint16(ack))
	tcp[12] = encap.TCPHeaderLen / 4 << 4
	tcp.SetFlags(flags)
	be(14, window)
	copy(tcp.Payload(), payload)
	p.host.link.Deliver(frame, 1)
}

// receive waits for a segment for which wanted returns true.
func (p *rawPeer) receive(what string, wanted func(encap.TCP) bool) encap.TCP {
	p.t.Helper()
	late := time.After(testTimeout)
	for {
		select {
		case s := <-p.received:
			if wanted(s) {
				return s
			}
		case <-late:
			p.t.Fatalf("expected segment did not arrive: %s", what)
		}
	}
}

// TestZeroWindow: a host has a zero window, and its own data is blocked. It must
// accept a window update of its peer, even if the peer has sent a few bytes beyond
// the window, which happens when the window was rounded by its scale, or many,
// which happens when gVisor has taken a window back.
func TestZeroWindow(t *testing.T) {
	for _, overshoot := range []uint32{100, 500_000} {
		testZeroWindow(t, overshoot)
	}
}

func testZeroWindow(t *testing.T, overshoot uint32) {
	t.Helper()
	p := newRawPeer(t)
	serveTCP(t, p.host, 80, func(c net.Conn) { _, _ = c.Write(make([]byte, 8<<20)) })
	seq := rand.Uint32()
	p.sendSegment(seq, 0, encap.TCPFlagSYN, 1000, nil)
	synAck := p.receive("SYN-ACK", func(s encap.TCP) bool { return s.Flags()&encap.TCPFlagSYN != 0 })
	ack := synAck.Seq() + 1
	seq++
	p.sendSegment(seq, ack, encap.TCPFlagACK, 0, nil)

	var shut encap.TCP
	for shut == nil {
		p.sendSegment(seq, ack, encap.TCPFlagACK, 0, make([]byte, 1400))
		seq += 1400
		s := p.receive("an answer to data", func(s encap.TCP) bool { return s.Ack() == seq || s.Window() == 0 })
		if s.Window() == 0 {
			shut = s
		}
	}
	p.sendSegment(shut.Ack()+overshoot, ack, encap.TCPFlagACK, 5000, nil)
	p.receive("what waits", func(s encap.TCP) bool { return len(s.Payload()) > 500 })
}
