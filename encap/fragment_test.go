package encap

import (
	"bytes"
	"net/netip"
	"testing"
)

// Fragments have valid headers, fit the MTU and add up to the packet, also if that is a fragment.
func FuzzFragments(f *testing.F) {
	f.Add(uint16(1430), uint16(1206), uint16(0), false)
	f.Add(uint16(1424), uint16(68), uint16(178), true)
	f.Add(uint16(1), uint16(1000), uint16(0), false)
	f.Fuzz(func(t *testing.T, size, limit, offset uint16, more bool) {
		mtu, payload := max(int(limit), MinMTU4), bytes.Repeat([]byte("abcdefg"), 1300)[:1+size%9000]
		addr := netip.MustParseAddr("10.0.0.1")
		p := PutIPv4(make([]byte, IPv4HeaderLen+len(payload)), addr, addr, ProtocolUDP, len(payload))
		copy(p[IPv4HeaderLen:], payload)
		offset %= 4096
		p[6], p[7] = byte(offset>>8), byte(offset)
		if more {
			p[6] |= ipv4MoreFragments >> 8
		}
		var got []byte
		for f := range p.Fragments(make([]byte, mtu), mtu) {
			at := int(offset)*8 + len(got)
			got = append(got, f.Payload()...)
			if len(f) > mtu || f.TotalLen() != len(f) || !f.ChecksumOK() || f.FragmentOffset() != at || f.MoreFragments() != (more || len(got) < len(payload)) {
				t.Fatalf("the fragment at %d has %d bytes and the header %x", at, len(f), f[:IPv4HeaderLen])
			}
		}
		if !bytes.Equal(got, payload) {
			t.Errorf("the fragments have %d bytes that differ from the packet's %d", len(got), len(payload))
		}
	})
}

func TestFragmentsStopEarly(t *testing.T) {
	addr, calls := netip.MustParseAddr("10.0.0.1"), 0
	PutIPv4(make([]byte, 300), addr, addr, ProtocolUDP, 280).Fragments(make([]byte, 100), 100)(func(IPv4) bool { calls++; return false })
	if calls != 1 {
		t.Errorf("%d fragments, want 1", calls)
	}
}
