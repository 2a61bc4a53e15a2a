package conntrack

import (
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/firewall"
)

// HasOpen reports whether one of the guest's addresses has an open connection.
func (t *Table) HasOpen(addr netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if netip.AddrFrom4(k.guest) == addr && c.isOpen() {
			return true
		}
	}
	return false
}

// Resets returns the segments that end the connections of an address at their peers.
//
// A peer accepts only the exact sequence number that it expects (RFC 5961 section 3.2). That is the one
// after all that the guest has sent, or after a loss the one of its own last acknowledgment. It answers
// others with an acknowledgment, after which the next call returns the right one.
func (t *Table) Resets(addr netip.Addr) (frames [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if netip.AddrFrom4(k.guest) != addr || !c.isOpen() {
			continue
		}
		frames = append(frames, k.segment(encap.TCPFlagRST, c.acked, 0, 0))
		if c.next != c.acked {
			frames = append(frames, k.segment(encap.TCPFlagRST, c.next, 0, 0))
		}
	}
	return frames
}

// KeepAlives returns a keep-alive (RFC 9293 section 3.8.4) for each open connection. With its answer it adds
// the connection to the tables that it passes.
func (t *Table) KeepAlives() (frames [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if c.isOpen() {
			frames = append(frames, k.segment(encap.TCPFlagACK, c.acked-1, c.ack, c.window))
		}
	}
	return frames
}

// segment returns a segment without data from the guest to the peer.
func (k key) segment(flags uint16, seq, ack uint32, window uint16) []byte {
	guest, peer := k.ends()
	return append(make([]byte, pkt.MetaLen), encap.NewTCPSegment(guest, peer, flags, seq, ack, window)...)
}

func (k key) ends() (guest, peer netip.AddrPort) {
	return netip.AddrPortFrom(netip.AddrFrom4(k.guest), k.guestPort), netip.AddrPortFrom(netip.AddrFrom4(k.peer), k.peerPort)
}

// Flows returns the open connections of one of the guest's addresses. Their direction is a guess.
func (t *Table) Flows(addr netip.Addr) (flows []firewall.Flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		f := firewall.Flow{Protocol: encap.ProtocolTCP}
		f.Local, f.Remote = k.ends()
		f.Inbound = f.LooksInbound()
		if f.Local.Addr() == addr && c.isOpen() {
			flows = append(flows, f)
		}
	}
	return flows
}
