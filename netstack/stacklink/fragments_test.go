package stacklink

import (
	"net/netip"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"

	"github.com/ovnd/ovnd/encap"
)

func TestIncompleteDatagramsOfIPv6(t *testing.T) {
	var f fragments
	now, addr := time.Now(), netip.MustParseAddr("2001:db8::1")
	receive := func(id, offset, more byte) {
		const fragmentHeader = 44
		p := encap.PutIPv6(make([]byte, 56), addr, addr, fragmentHeader, 64, 16)
		copy(p.Payload(), []byte{encap.ProtocolUDP, 0, 0, offset | more, 0, 0, 0, id})
		ip, err := encap.ParseIP(p)
		if err != nil {
			t.Fatal(err)
		}
		f.received(ip, now)
	}
	receive(1, 0, 1)
	receive(2, 0, 1)
	receive(1, 8, 0)
	if early, late := f.count(now.Add(45*time.Second)), f.count(now.Add(time.Minute)); early != 0 || late != 1 {
		t.Errorf("%d fragments count after 45 s and %d after a minute, want 0 and 1", early, late)
	}
}

// Only the fragments of incomplete datagrams count, in any order, and once gVisor has given them up.
func TestIncompleteDatagrams(t *testing.T) {
	var f fragments
	now, addr := time.Now(), netip.MustParseAddr("10.0.0.1")
	receive := func(id uint16, order ...int) {
		whole := encap.PutIPv4(make([]byte, 3020), addr, addr, encap.ProtocolUDP, 3000)
		whole.SetID(id)
		var parts []encap.IP
		for fragment := range whole.Fragments(make([]byte, 1400), 1400) {
			ip, _ := encap.ParseIP(append([]byte(nil), fragment...))
			parts = append(parts, ip)
		}
		for _, i := range order {
			f.received(parts[i], now)
		}
	}
	receive(1, 0, 1, 2)
	receive(2, 2, 0, 1)
	receive(3, 1, 2)
	if early, late := f.count(now), f.count(now.Add(time.Minute)); early != 0 || late != 2 {
		t.Errorf("%d fragments count at once and %d later, want 0 and 2", early, late)
	}
	for id := range uint16(maxPartial + 5) {
		receive(id, 0)
	}
	if lost := f.count(now); lost != 2+5 || len(f.partial) != maxPartial {
		t.Errorf("%d fragments count and %d wait", lost, len(f.partial))
	}
}

func TestReassembleTimeout6(t *testing.T) {
	if reassembleTimeout6 != ipv6.ReassembleTimeout {
		t.Errorf("gVisor waits %v for fragments, and the link %v", ipv6.ReassembleTimeout, reassembleTimeout6)
	}
}
