package pkt

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// acks returns n acknowledgments of a flow, each for 1000 more bytes.
func acks(v6 bool, n int) (out [][]byte) {
	at := encap.IPv4HeaderLen
	if v6 {
		at = encap.IPv6HeaderLen
	}
	_, frame := super(v6, true, make([]byte, 100), 100)
	for i := range n {
		p := bytes.Clone(frame[MetaLen : len(frame)-100])
		if v6 {
			encap.IPv6(p).SetPayloadLen(len(p) - at)
		} else {
			encap.IPv4(p).SetTotalLen(len(p))
		}
		p[at+13] = byte(encap.TCPFlagACK)
		binary.BigEndian.PutUint32(p[at+8:], 0xfffff000+uint32(i)*1000) // sequence numbers wrap around
		complete(p)
		out = append(out, p)
	}
	return out
}

// complete calculates the checksums of a packet.
func complete(p []byte) {
	ip, err := encap.ParseIP(p)
	if err != nil {
		panic(err)
	}
	if !ip.Is6() {
		encap.IPv4(p).UpdateChecksum()
	}
	tcp := encap.TCP(ip.Payload())
	tcp.SetChecksum(0)
	tcp.SetChecksum(encap.Checksum(tcp, ip.PseudoSum(len(tcp))))
}

// Of several acknowledgments that arrive together only the last is delivered,
// unless an earlier one has information that the last one lacks.
func TestAcknowledgments(t *testing.T) {
	tests := []struct {
		name   string
		change func(p [][]byte) [][]byte
		want   []int // indexes of the delivered packets
	}{
		{"nothing", func(p [][]byte) [][]byte { return p }, []int{4}},
		{"other window and time", func(p [][]byte) [][]byte { p[3][20+15]++; p[3][20+27]++; return p }, []int{4}},
		{"twice the same", func(p [][]byte) [][]byte { p[2] = bytes.Clone(p[1]); return p }, []int{1, 4}},
		{"out of order", func(p [][]byte) [][]byte { p[1], p[2] = p[2], p[1]; return p }, []int{1, 4}},
		{"selective", func(p [][]byte) [][]byte { p[2][20+22] = 5; return p }, []int{1, 2, 4}},
		{"other ECE", func(p [][]byte) [][]byte { p[2][20+13] |= byte(encap.TCPFlagECE); return p }, []int{1, 2, 4}},
		{"PSH", func(p [][]byte) [][]byte { p[2][20+13] |= byte(encap.TCPFlagPSH); return p }, []int{1, 2, 4}},
		{"FIN", func(p [][]byte) [][]byte { p[4][20+13] |= byte(encap.TCPFlagFIN); return p }, []int{3, 4}},
		{"RST", func(p [][]byte) [][]byte { p[4][20+13] |= byte(encap.TCPFlagRST); return p }, []int{3, 4}},
		{"accurate ECN", func(p [][]byte) [][]byte { p[2][20+12] |= 1; return p }, []int{1, 2, 4}},
		{"other sequence number", func(p [][]byte) [][]byte { p[2][20+7]++; return p }, []int{1, 2, 4}},
		{"CE", func(p [][]byte) [][]byte { p[2][1] |= 3; return p }, []int{1, 2, 4}},
		{"other TTL", func(p [][]byte) [][]byte { p[2][8]--; return p }, []int{1, 2, 4}},
		{"fragment", func(p [][]byte) [][]byte { p[2][6] |= 0x20; return p }, []int{1, 2, 4}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			in := tt.change(acks(false, 5))
			for _, p := range in {
				complete(p)
			}
			delivers(t, in, tt.want...)
		})
	}
	delivers(t, acks(true, 5), 4)

	corrupt := acks(false, 3)
	corrupt[2][20+11] ^= 1 // it acknowledges more, but its checksum is wrong
	delivers(t, corrupt, 1, 2)

	many := acks(false, maxPackets+2)
	delivers(t, many, maxPackets-1, maxPackets+1)
}

// Acknowledgments and data keep their order.
func TestAcknowledgmentsAndData(t *testing.T) {
	in := acks(false, 2)
	_, frame := super(false, true, make([]byte, 100), 100)
	data := frame[MetaLen:]
	complete(data)
	in = append(in, data)
	in = append(in, acks(false, 2)...)
	delivers(t, in, 1, 2, 4)
}

// After an acknowledgment that replaced an earlier one, Extend does not assume that
// the next packet belongs to the flow of the data before them.
func TestExtendAfterAcknowledgment(t *testing.T) {
	_, frame := super(false, true, make([]byte, 300), 100)
	data, ack := split(t, frame, nil), acks(false, 2)
	j := NewJoiner()
	other, to := &sink{}, &sink{}
	for _, p := range []struct {
		dst Writer
		b   []byte
	}{{other, ack[0]}, {to, data[0]}, {other, ack[1]}} {
		frame := append(make([]byte, MetaLen), p.b...)
		ip, err := encap.ParseIP(frame[MetaLen:])
		if err != nil {
			t.Fatal(err)
		}
		j.Add(p.dst, frame, ip, false)
	}
	if j.Extend(data[1], false) {
		t.Error("extended another flow than that of the last packet")
	}
	j.Flush()
	if other.packets != 2 || len(other.frames) != 1 || to.packets != 1 {
		t.Errorf("delivered %d acknowledgments as %d and %d segments of data, want 2 as 1 and 1", other.packets, len(other.frames), to.packets)
	}
}

// delivers checks which packets a Joiner writes, and that they count for all
// packets.
func delivers(t *testing.T, in [][]byte, want ...int) {
	t.Helper()
	s := &sink{}
	join(t, s, in)
	if len(s.frames) != len(want) || s.packets != len(in) {
		t.Fatalf("%d of %d packets delivered as %d, want %d", s.packets, len(in), len(s.frames), len(want))
	}
	for i, w := range want {
		if got := s.frames[i][MetaLen:]; !bytes.Equal(got, in[w]) {
			t.Errorf("delivered number %d is\n%x, want that numbered %d\n%x", i, got, w, in[w])
		}
	}
}

func TestSupersedes(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		two := acks(v6, 2)
		earlier, _ := encap.ParseIP(two[0])
		later, _ := encap.ParseIP(two[1])
		if !Supersedes(&later, &earlier) || Supersedes(&earlier, &later) || Supersedes(&later, &later) {
			t.Errorf("v6=%t: only a higher acknowledgment may supersede", v6)
		}
		if later.SetECN(encap.ECNCE); Supersedes(&later, &earlier) {
			t.Errorf("v6=%t: the congestion marks differ", v6)
		}
	}
}

// withIPOptions returns a packet with eight bytes of padding as IPv4 options or as an extension header.
func withIPOptions(p []byte) []byte {
	if p[0]>>4 == 6 {
		p = slices.Concat(p[:encap.IPv6HeaderLen], []byte{p[6], 7: 0}, p[encap.IPv6HeaderLen:])
		p[6] = 60
		encap.IPv6(p).SetPayloadLen(len(p) - encap.IPv6HeaderLen)
		return p
	}
	return clientaddr.AppendOption(nil, p, make([]byte, 8))
}

func TestOddIPHeadersAreNotJoined(t *testing.T) {
	segments := func(v6 bool, change func(second []byte)) [][]byte {
		_, frame := super(v6, true, make([]byte, 200), 100)
		two := split(t, frame, nil)
		change(two[1])
		return two
	}
	withOptions := func(two [][]byte) [][]byte { return [][]byte{withIPOptions(two[0]), withIPOptions(two[1])} }
	mayFragment := segments(false, func(p []byte) { p[5] += 7 })
	for _, p := range mayFragment {
		p[6] = 0
		encap.IPv4(p).UpdateChecksum()
	}
	for name, two := range map[string][][]byte{
		"options":                      withOptions(segments(false, func([]byte) {})),
		"extension headers":            withOptions(segments(true, func([]byte) {})),
		"acknowledgments with options": withOptions(acks(false, 2)),
		"another hop limit":            segments(true, func(p []byte) { p[7]-- }),
		"another protocol":             segments(true, func(p []byte) { p[6] = 47 }),
		"a wrong header checksum":      segments(false, func(p []byte) { p[10]++ }),
		"a gap in the identification":  mayFragment,
	} {
		var s sink
		if join(t, &s, two); len(s.frames) != 2 {
			t.Errorf("packets with %s were joined", name)
		}
	}
}
