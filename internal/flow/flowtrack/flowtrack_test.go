package flowtrack

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/encap"
)

var pairs = [][2]netip.AddrPort{
	{netip.MustParseAddrPort("10.0.0.1:40000"), netip.MustParseAddrPort("10.0.0.2:80")},
	{netip.MustParseAddrPort("[fd00::1]:40000"), netip.MustParseAddrPort("[fd01::2]:80")},
}

func segment(from, to netip.AddrPort) []byte {
	return encap.NewTCPSegment(from, to, encap.TCPFlagSYN, 1, 0, 0)
}

func unreachable(b []byte) []byte {
	ip, _ := encap.ParseIP(b)
	message := make([]byte, encap.MaxFragNeededLen)
	return message[:encap.PutUnreachable(message, ip, encap.PortUnreachable, ip.Dst())]
}

func TestKeyIsTheSameInBothDirections(t *testing.T) {
	for _, pair := range pairs {
		local, remote := pair[0], pair[1]
		var out, in, message Parsed
		if !out.Parse(segment(local, remote)) || !in.Parse(segment(remote, local)) || !message.Parse(unreachable(out.Packet)) {
			t.Fatal("a packet is not valid")
		}
		quoted, ok := message.Quoted()
		if !ok || !message.IsUnreachable() {
			t.Fatal("the ICMP error is not one")
		}
		for p, dir := range map[*Parsed]Direction{&out: Out, &in: In, &quoted: Out} {
			var k Key
			k.SetPacket(p, dir)
			want := Flow{Protocol: encap.ProtocolTCP, Local: local, Remote: remote, Inbound: dir == In}
			if got := k.Flow(dir.Sender()); got != want || want.Key() != k {
				t.Errorf("flow %v with key %v, want %v with %v", got, k, want, want.Key())
			}
		}
	}
}

func TestFirstPieceOfSuperPacket(t *testing.T) {
	b := segment(pairs[0][0], pairs[0][1])
	encap.IPv4(b).SetTotalLen(len(b) + 60_000)
	var p Parsed
	if !p.Parse(b) || !p.HasPorts() || p.DataLen() != 60_000 {
		t.Errorf("parsed as %+v", p)
	}
}

// No packet crashes a method, and a complete one is parsed as package encap does.
func FuzzParse(f *testing.F) {
	for _, pair := range pairs {
		f.Add(segment(pair[0], pair[1]))
		f.Add(unreachable(segment(pair[0], pair[1])))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var p Parsed
		valid := p.Parse(b)
		if ip, err := encap.ParseIP(b); err == nil {
			if !valid || p.Transport != ip.Transport || p.Protocol != ip.Protocol || p.FragmentOffset != ip.FragmentOffset {
				t.Errorf("parsed as %+v, want %+v", p, ip)
			}
		}
		if !valid {
			return
		}
		p.DatagramKey()
		if q, ok := p.Quoted(); ok {
			new(Key).SetPacket(&q, In)
		}
		if p.HasPorts() && p.DataLen() > 1<<16 {
			t.Errorf("%d bytes of data", p.DataLen())
		}
	})
}

func BenchmarkKey(b *testing.B) {
	packet := segment(pairs[0][0], pairs[0][1])
	var p Parsed
	var k Key
	for b.Loop() {
		p.Parse(packet)
		k.SetPacket(&p, In)
	}
}
