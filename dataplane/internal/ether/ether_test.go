package ether_test

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// superPacket returns UDP with 100 bytes of payload, after the metadata m.
func superPacket(m pkt.Meta) []byte {
	const length = encap.UDPHeaderLen + 100
	b := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+length)
	m.Put(b)
	ip := encap.PutIPv4(b[pkt.MetaLen:], netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2"), encap.ProtocolUDP, length)
	encap.UDP(ip.Payload()).SetLength(length)
	return b
}

func frameOf(super []byte) []byte {
	var h ether.Header
	h.Put(super, encap.BroadcastMAC, encap.MAC{2})
	return append(h[:], super[pkt.MetaLen:]...)
}

var (
	partial   = pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: encap.IPv4HeaderLen, CsumOffset: encap.UDPChecksumOffset}
	segmented = pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: encap.IPv4HeaderLen, CsumOffset: encap.UDPChecksumOffset, GSO: pkt.GSOUDP, GSOSize: 30, HeaderLen: 28}
)

func TestStripUndoesHeader(t *testing.T) {
	for _, m := range []pkt.Meta{{}, partial, segmented} {
		if want := superPacket(m); !bytes.Equal(ether.Strip(frameOf(want)), want) {
			t.Errorf("%+v: the super-packet has changed", m)
		}
	}
}

func TestClearInvalidatesStaleFrame(t *testing.T) {
	stale := frameOf(superPacket(pkt.Meta{}))
	ether.Clear(stale)
	if ether.Strip(stale) != nil {
		t.Error("memory that the kernel has skipped passes for a packet")
	}
}

// Whatever the metadata says, the wire packets have the addresses and ports that the switch has checked.
func FuzzStrip(f *testing.F) {
	atSource := pkt.Meta{Flags: pkt.NeedsChecksum, CsumOffset: 14}
	atPort := pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: encap.IPv4HeaderLen, CsumOffset: 2}
	for _, m := range []pkt.Meta{{}, partial, segmented, atSource, atPort} {
		f.Add(frameOf(superPacket(m)))
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		super := ether.Strip(bytes.Clone(frame))
		if super == nil {
			return
		}
		ip, err := encap.ParseIP(super[pkt.MetaLen:])
		if err != nil {
			return
		}
		plan, err := pkt.NewPlan(pkt.ParseMeta(super), ip)
		if err != nil {
			return
		}
		b := make([]byte, plan.Len())
		wire, err := encap.ParseIP(b[:plan.Put(b, nil, 0, 0, 1)])
		if err != nil {
			t.Fatalf("the first wire packet: %v", err)
		}
		ports := min(len(ip.Payload()), 4)
		if wire.Src() != ip.Src() || wire.Dst() != ip.Dst() || !bytes.HasPrefix(wire.Payload(), ip.Payload()[:ports]) {
			t.Errorf("checked % x\nsent    % x", ip.Packet, wire.Packet)
		}
	})
}

func TestStripRefuses(t *testing.T) {
	frameWith := func(m pkt.Meta) []byte {
		frame := frameOf(superPacket(pkt.Meta{}))
		m.Put(frame)
		return frame
	}
	for name, frame := range map[string][]byte{
		"no packet":                  frameWith(pkt.Meta{})[:ether.HeaderLen],
		"a cut packet":               frameOf(superPacket(partial))[:60],
		"a checksum over the header": frameWith(pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: 13}),
		"a checksum after the end":   frameWith(pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: 200}),
		"too many segments":          append(frameWith(pkt.Meta{GSO: pkt.GSOUDP, GSOSize: 1}), make([]byte, 1000)...),
	} {
		if ether.Strip(frame) != nil {
			t.Errorf("a frame with %s passes", name)
		}
	}
}

func TestStripCompletesChecksumOfTunnel(t *testing.T) {
	const start = 60
	super := ether.Strip(frameOf(superPacket(pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: start})))
	if pkt.ParseMeta(super) != (pkt.Meta{}) || encap.Checksum(super[pkt.MetaLen+start:], 0) != 0 {
		t.Errorf("got %x", super)
	}
}

func TestHeaderOfIPv6(t *testing.T) {
	frame := frameOf(append(make([]byte, pkt.MetaLen), 6<<4))
	if want := (ether.Addrs{Dst: encap.BroadcastMAC, Src: encap.MAC{2}}); ether.Type(frame) != encap.EtherTypeIPv6 || ether.AddrsOf(frame) != want {
		t.Errorf("got %x", frame)
	}
	if got := ether.AddrsOf(frame[:ether.HeaderLen-1]); got != (ether.Addrs{}) {
		t.Errorf("a cut header has the MACs %v", got)
	}
}
