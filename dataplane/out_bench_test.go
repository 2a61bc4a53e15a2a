package dataplane

import (
	"encoding/binary"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/lab"
)

// BenchmarkOutbound measures the outbound path for 32 datagrams of 64 bytes at a
// time, from a stack port to a VTEP at a loopback address, with the system call.
func BenchmarkOutbound(b *testing.B) {
	host := lab.New(b).Host("a")
	host.Up("lo")
	var s *Switch
	if err := host.Do(func() (err error) {
		s, err = New(Config{Underlay: netip.MustParseAddrPort("127.0.0.1:4789")})
		return err
	}); err != nil {
		b.Fatal(err)
	}
	defer s.Close()
	src, dst, vtep := netip.MustParseAddr("10.10.0.2"), netip.MustParseAddr("10.10.0.3"), netip.MustParseAddr("127.0.0.2")
	snap := &directory.Snapshot{
		ID: "net", Name: "net", VNI: 4097, MTU: 1450, Peers: map[netip.Addr]string{vtep: ""},
		Subnets: []directory.Subnet{{Prefix: netip.MustParsePrefix("10.10.0.0/24")}},
	}
	snap.Endpoints = snap.Endpoints.With(dst, &directory.Endpoint{Name: "b", Addr: dst, MAC: encap.EndpointMAC(dst), VTEP: vtep})
	s.SetNetwork(snap)
	p, err := s.AddStackPort(StackPortConfig{
		NetworkID: "net", Name: "a", Addrs: []netip.Addr{src}, MAC: encap.EndpointMAC(src), Deliver: func([]byte, int) {},
	})
	if err != nil {
		b.Fatal(err)
	}
	const payload = 64
	var frames [][]byte
	for range 32 {
		frame := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+encap.UDPHeaderLen+payload)
		ip := frame[pkt.MetaLen:]
		encap.PutIPv4(ip, src, dst, encap.ProtocolUDP, encap.UDPHeaderLen+payload)
		udp := ip[encap.IPv4HeaderLen:]
		binary.BigEndian.PutUint16(udp, 1000)
		binary.BigEndian.PutUint16(udp[2:], 2000)
		encap.UDP(udp).SetLength(len(udp))
		frames = append(frames, frame)
	}
	b.ReportAllocs()
	for b.Loop() {
		p.Inject(frames)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(frames)), "ns/packet")
	if st := s.Stats().Total; st.WireOut.Packets == 0 {
		b.Errorf("no packets were sent: %v", st.Drops)
	}
}
