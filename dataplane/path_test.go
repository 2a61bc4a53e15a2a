package dataplane

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestPathsFollowTheNetwork(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		check := func(changes int32, want ...PathInfo) {
			t.Helper()
			equal(t, "calls of PathsChanged", r.node.pathsChanged.Swap(0), changes)
			equal(t, "paths", fmt.Sprint(r.Paths()), fmt.Sprint(want))
		}
		r.SetPathMTU(n2, 1000)
		r.SetRelay(n2, rigPeers["n7"], r.Indexes(n2))
		check(0)
		info := PathInfo{VTEP: n2, Serial: 1, VXLANProbes: true, MaxNative: 1472, MaxSealed: natMTU + encap.SealedOverhead}
		r.change(withIdentity)
		check(1, info)
		r.change(withIdentity)
		check(0, info)
		r.RemoveNetwork("net")
		check(1)
		equal(t, "peers without a network", len(r.Stats().Peers), 0)
		r.change(func(s *directory.Snapshot) { s.Encrypted, s.MTU = true, 1000 })
		check(1, PathInfo{VTEP: n2, Serial: 2, MaxNative: 1046, MaxSealed: 1046})
	}, withSessions)
}

func TestPacketsFollowTheirPath(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		equal(t, "exchanged without a path", fmt.Sprint(r.Exchanged(n2)), "0 false")
		equal(t, "an unknown network is sealed", r.Seals("other", n2), false)
		r.change(withIdentity)
		r.connect()
		a := r.port("a", "10.0.0.2", PortConfig{})
		check := func(way string, more ...string) {
			t.Helper()
			r.send(a, udpOut)
			r.expect(append(more, way+" "+udpOut)...)
			equal(t, "Seals", r.Seals("net", n2), strings.HasSuffix(way, "sealed"))
		}
		check("n2:", "wake")
		r.SetVXLANBlocked(n2, true)
		check("n2: sealed")
		r.Rest(n2)
		check("n2: sealed", "wake")
		r.SetVXLANBlocked(n2, false)
		r.SetDetour(n2, true)
		check("relay: sealed")
		r.SetRelay(n2, rigPeers["n7"], r.Indexes(n2))
		check("n7*: relayed sealed")
		r.SetRelay(n2, netip.AddrPort{}, nil)
		check("relay: sealed")
		r.SetDirect(n2, rigPeers["nat"])
		check("nat*: sealed")
		r.SetDetour(n2, false)
		check("n2:")

		r.receive("n2", udpIn, "ask 10.0.0.20 > 10.0.0.2")
		r.arrive("n2", r.node.seal(rigVNI, buildFrame(udpIn)))
		r.expect("a: "+udpIn, "a: "+udpIn, "heard n2", "n2: answer 10.0.0.2 > 10.0.0.20")
		equal(t, "exchanged", fmt.Sprint(r.Exchanged(n2)), "12 true")
		equal(t, "traffic", r.Stats().Peers[0], PeerStats{VTEP: n2, In: Count{3, 2*64 + encap.ARPLen}, Out: Count{9, 8*64 + encap.ARPLen}})
	}, withSessions)
}

func TestProbedMTUOutlastsRest(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const large = "udp [fd00::2]:1000 > [fd00::20]:80 1400"
		r.change(withIdentity)
		a := r.port("a", "fd00::2", PortConfig{})
		r.SetPathMTU(n2, 1350)
		r.send(a, large, large) // the second error exceeds the rate limit
		r.expect("wake", "drop too_big 2", "a: icmp6/2 fd00::20 > fd00::2")
		r.after(icmpInterval).send(a, "icmp6/1 fd00::2 > fd00::20 1400") // an error gets no error
		r.expect("drop too_big 1")
		r.SetPathMTU(n2, 0)
		r.send(a, large)
		r.expect("n2: udp [fd00::2]:1000 > [fd00::20]:80")
	}, withSessions)
}

func TestSessionFollowsItsNode(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withEncryption)
		r.connect()
		a := r.port("a", "10.0.0.2", PortConfig{})
		r.send(a, udpOut)
		r.arrive("n7", r.node.seal(rigVNI, buildFrame(udpIn)))
		r.send(a, udpOut)
		r.expect("wake", "n2: sealed "+udpOut, "heard n7", "a: "+udpIn, "n7: sealed "+udpOut)
		r.arrive("n7", r.node.seal(rigVNI, slices.Insert(buildFrame(udpIn), 12, 0x81, 0, 0, 7)))
		r.expect("drop vlan 1")
	}, withSessions)
}

func TestCipherOptionChoosesPolicy(t *testing.T) {
	equal(t, "ChaCha20", PolicyOf(directory.ChaCha20Poly1305), crypto.OnlyChaCha20Poly1305)
	equal(t, "AES", PolicyOf(directory.AES256GCM), crypto.OnlyAES256GCM)
}

func TestEachWayHasItsOwnMTU(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withIdentity)
		p := r.path(n2)
		peer := p.node.Load().peers[0]
		for name, change := range map[string]func(){
			"SetDirect": func() { r.SetDirect(n2, rigPeers["nat"]) },
			"SetDetour": func() { r.SetDetour(n2, false) },
			"a probe":   func() { peer.setMTU(900, time.Now()); r.SetPathMTU(n2, 0) },
		} {
			p.mtu.Store(1000) // of the former route
			change()
			equal(t, "MTU after "+name, peer.mtu(1400), 1400)
		}
		r.SetPathMTU(n2, 1)
		equal(t, "the least MTU", peer.mtu(1400), encap.MinMTU4)
	}, withSessions)
}
