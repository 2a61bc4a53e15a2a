package pkt

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

func TestJoinNamedDatagrams(t *testing.T) {
	from := func(client string) []byte {
		const size = encap.UDPHeaderLen + 100
		ip := encap.PutIPv4(make([]byte, 200), netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.7"), encap.ProtocolUDP, size)
		udp := encap.UDP(ip.Payload())
		udp.SetLength(size)
		udp.SetChecksum(encap.Checksum(udp, ip.PseudoSum(encap.ProtocolUDP, size)))
		return clientaddr.AppendOption(nil, ip, clientaddr.NewOption(netip.MustParseAddrPort(client)))
	}
	var s sink
	join(t, &s, [][]byte{from("192.0.2.1:1"), from("192.0.2.1:1"), from("192.0.2.2:1")})
	if len(s.frames) != 2 {
		t.Errorf("the datagrams of two clients make %d super-packets", len(s.frames))
	}
}
