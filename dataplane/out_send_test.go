package dataplane

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
)

var loopSource, loopDestination = netip.MustParseAddr("10.10.0.2"), netip.MustParseAddr("10.10.0.3")

// loopPort returns a stack port whose packets for loopDestination go to the VTEP 127.0.0.2 of host.
func loopPort(t testing.TB) (*lab.Host, *Switch, *StackPort) {
	host := lab.New(t).Host("a")
	host.Up("lo")
	var s *Switch
	if err := host.Do(func() (err error) {
		s, err = New(Config{Underlay: netip.MustParseAddrPort("127.0.0.1:4789")})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	src, dst, vtep := loopSource, loopDestination, netip.MustParseAddr("127.0.0.2")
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
		t.Fatal(err)
	}
	return host, s, p
}

// loopFrame returns a UDP datagram for [loopPort]. No byte of its payload is zero.
func loopFrame(payload int) []byte {
	frame := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+encap.UDPHeaderLen+payload)
	ip := frame[pkt.MetaLen:]
	encap.PutIPv4(ip, loopSource, loopDestination, encap.ProtocolUDP, encap.UDPHeaderLen+payload)
	udp := ip[encap.IPv4HeaderLen:]
	binary.BigEndian.PutUint16(udp, 1000)
	binary.BigEndian.PutUint16(udp[2:], 2000)
	encap.UDP(udp).SetLength(len(udp))
	copy(udp[encap.UDPHeaderLen:], bytes.Repeat([]byte{0xff}, payload))
	return frame
}

// Small datagrams join a batch of slightly larger ones. Their padding shows nothing of earlier packets.
func TestSmallDatagramsShareBatch(t *testing.T) {
	host, _, p := loopPort(t)
	var vtep net.PacketConn
	if err := host.Do(func() (err error) { vtep, err = net.ListenPacket("udp", "127.0.0.2:4789"); return err }); err != nil {
		t.Fatal(err)
	}
	defer vtep.Close()
	vtep.SetDeadline(time.Now().Add(time.Minute))
	type datagram struct{ payload, padding int }
	for _, burst := range [][]datagram{
		{{1400, 0}, {1390, 0}},
		{{80, 0}, {48, 32}, {79, 1}, {16, 64}, {15, 0}, {80, 0}, {81, 0}, {80, 1}},
		{{48, 0}},
	} {
		var frames [][]byte
		for _, d := range burst {
			frames = append(frames, loopFrame(d.payload))
		}
		p.Inject(frames)
		for _, d := range burst {
			got := make([]byte, 1500)
			n, _, err := vtep.ReadFrom(got)
			if err != nil {
				t.Fatal(err)
			}
			want := append(loopFrame(d.payload)[pkt.MetaLen:], make([]byte, d.padding)...)
			if !bytes.Equal(got[plainPrefix:n], want) {
				t.Errorf("datagram %+v of %v arrived as\n%x, want\n%x", d, burst, got[plainPrefix:n], want)
			}
		}
	}
}

// BenchmarkOutbound measures the outbound path for 32 datagrams of 64 bytes at a
// time, from a stack port to a VTEP at a loopback address, with the system call.
func BenchmarkOutbound(b *testing.B) {
	_, s, p := loopPort(b)
	var frames [][]byte
	for range 32 {
		frames = append(frames, loopFrame(64))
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
