package dataplane

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// withLearningVTEP adds the external VTEP ext to a network.
func withLearningVTEP(s *directory.Snapshot) {
	s.StaticVTEPs = []directory.StaticVTEP{{VTEP: ext, Learn: true}}
}

// webBackend is an endpoint of the service with the VIP 10.0.0.100.
var webBackend = directory.Endpoint{Name: "far", ServiceID: "web", ServiceName: "web", VIP: ipOf("10.0.0.100")}

func TestNeighbourDiscoveryWithVTEP(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withLearningVTEP)
		a := r.port("a", "fd00::2", PortConfig{})
		r.send(a, "udp [fd00::2]:1000 > [fd00::50]:80")
		r.expect("ext: ask fd00::2 > fd00::50")
		r.receive("ext", "answer fd00::50 > fd00::2")
		r.expect("ext: udp [fd00::2]:1000 > [fd00::50]:80")
		equal(t, "MACs", r.macsAt("ext"), ether.Addrs{Dst: encap.EndpointMAC(ipOf("fd00::50")), Src: a.cfg.MAC})

		r.receive("ext", "ask fd00::20 > fd00::2", "icmp6/135 fd00::50 > fd00::2")
		r.arrive("ext", inVXLAN(buildFrame("ask 10.0.0.50 > 10.0.0.2")[:30]))
		r.expect("drop stolen_source 1", "drop malformed 2")

		// Duplicate address detection has no source and no MAC option, so all nodes get the answer (RFC 4861 §7.2.4).
		dad := encap.IPv6(build("ask :: > fd00::2")[:encap.NDLen-8])
		dad.SetPayloadLen(len(dad) - encap.IPv6HeaderLen)
		message := dad.Payload()
		clear(message[2:4])
		binary.BigEndian.PutUint16(message[2:], encap.Checksum(message, dad.PseudoSum(encap.ProtocolICMPv6, len(message))))
		r.arrive("ext", inVXLAN(framed(encap.BroadcastMAC, encap.MAC{2}, dad)))
		r.expect("ext: answer fd00::2 > ff02::1")
		equal(t, "MAC", r.macsAt("ext").Dst, encap.MulticastMAC(ipOf("ff02::1")))
	})
}

func TestHigherNodeAnswersOnlyRepeatedARPForVIP(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withLearningVTEP)
		r.announce("10.0.0.20", webBackend)
		r.stack("lb", "10.0.0.99", StackPortConfig{VIPs: true})
		const ask = "ask 10.0.0.50 > 10.0.0.100"
		r.receive("ext", ask, ask) // a copy
		r.expect()
		r.after(time.Second).receive("ext", ask)
		r.expect("ext: answer 10.0.0.100 > 10.0.0.50")
		r.after(maxRepeatDelay).receive("ext", ask)
		r.expect()
	})
}

func TestLowestNodeAnnouncesVIPs(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const announcement = "ext: ask 10.0.0.100 > 10.0.0.100"
		r.change(withLearningVTEP)
		r.change(func(s *directory.Snapshot) { s.Peers[n7] = "ovnd7" })
		r.announce("10.0.0.20", webBackend)
		lb := r.stack("lb", "10.0.0.99", StackPortConfig{VIPs: true})
		r.after(5 * time.Second).expect()

		r.change(func(s *directory.Snapshot) { delete(s.Peers, n2) })
		r.after(9 * time.Second).expect(times(vipAnnouncements, announcement)...)
		equal(t, "MACs", r.macsAt("ext"), ether.Addrs{Dst: encap.BroadcastMAC, Src: lb.cfg.MAC})

		r.change(func(s *directory.Snapshot) { delete(s.Peers, n7) }) // the second lowest
		r.after(time.Second).expect(announcement)
		r.change(func(s *directory.Snapshot) { s.Peers[n2] = "ovnd2" })
		r.after(5 * time.Second).expect()
	})
}
