package directory

import (
	"net/netip"
	"testing"
)

func TestSealings(t *testing.T) {
	const lan, lan2, public, cgnat = "192.168.1.1", "10.0.0.2", "198.51.100.1", "100.64.0.1"
	for _, c := range []struct {
		what       string
		self, peer string
		mode       SealMode
		name       string
		identity   *Identity
		legacy     bool
		want       Sealing
	}{
		{"a LAN", lan, lan2, SealPublic, "ovndb", &Identity{Name: "ovndb", Features: SealPublic.Features()}, false, Clear},
		{"a LAN before the identity", lan, lan2, SealPublic, "ovndb", nil, false, AwaitsProbe},
		{"a LAN after a restart", lan, lan2, SealPublic, "ovndc", &Identity{Name: "ovndb", Features: SealPublic.Features()}, false, AwaitsProbe},
		{"a LAN with Docker", lan, lan2, SealPublic, "0123456789ab", nil, false, Clear},
		{"a LAN without sealing", lan, lan2, SealNone, "ovndb", nil, false, Clear},
		{"unique local and link-local", "fd00::1", "fe80::2", SealPublic, "ovndb", &Identity{Name: "ovndb"}, false, Clear},
		{"a public peer", lan, public, SealPublic, "ovndb", &Identity{Name: "ovndb", Features: SealPublic.Features()}, false, Sealed},
		{"a public node", public, lan, SealPublic, "ovndb", &Identity{Name: "ovndb", Features: SealPublic.Features()}, false, Sealed},
		{"a carrier's network", lan, cgnat, SealPublic, "ovndb", &Identity{Name: "ovndb", Features: SealPublic.Features()}, false, Sealed},
		{"before the identity", lan, public, SealPublic, "ovndb", nil, false, AwaitsKey},
		{"before the name", lan, public, SealPublic, "", nil, false, AwaitsKey},
		{"a data path address of its own", lan, public, SealPublic, "", &Identity{Name: "ovndb", Features: SealPublic.Features()}, false, Sealed},
		{"after a restart", lan, public, SealPublic, "ovndc", &Identity{Name: "ovndb", Features: SealPublic.Features()}, false, Sealed},
		{"after an upgrade", lan, public, SealPublic, "ovndc", &Identity{Name: "ovndb"}, false, AwaitsKey},
		{"a released version", lan, public, SealPublic, "ovndb", &Identity{Name: "ovndb", Features: OwnFeatures}, false, Exposed},
		{"a version without identities", lan, public, SealPublic, "ovndb", nil, true, Exposed},
		{"Docker where ovnd was", lan, public, SealPublic, "0123456789ab", &Identity{Name: "ovndb", Features: SealPublic.Features()}, false, Exposed},
		{"all here", lan, lan2, SealAll, "ovndb", &Identity{Name: "ovndb", Features: SealNone.Features()}, false, Sealed},
		{"all there", lan, lan2, SealNone, "ovndb", &Identity{Name: "ovndb", Features: SealAll.Features()}, false, Sealed},
		{"none here", lan, public, SealNone, "ovndb", &Identity{Name: "ovndb", Features: SealPublic.Features()}, false, Clear},
		{"none there", lan, public, SealPublic, "ovndb", &Identity{Name: "ovndb", Features: SealNone.Features()}, false, Exposed},
	} {
		self, peer := netip.MustParseAddr(c.self), netip.MustParseAddr(c.peer)
		s := &Snapshot{Peers: map[netip.Addr]string{self: "ovnda", peer: c.name}, Legacy: map[string]bool{}}
		if c.legacy {
			s.Legacy[c.name] = true
		}
		if id := c.identity; id != nil {
			id.NodeID, id.VTEP = "b", peer
			s.Identities = map[string]Identity{"b": *id}
		}
		if got := s.Sealings(self, c.mode)[peer].Sealing; got != c.want {
			t.Errorf("%s: %d, want %d", c.what, got, c.want)
		}
	}
}

func TestSealingsOnIngress(t *testing.T) {
	self, peer := netip.MustParseAddr("192.168.1.1"), netip.MustParseAddr("192.168.1.2")
	for what, c := range map[string]struct {
		name     string
		features Features // 0: no identity
		want     Sealing
	}{
		"a LAN":               {"ovndb", SealPublic.Features(), Sealed},
		"none there":          {"ovndb", SealNone.Features(), Sealed},
		"after a restart":     {"ovndc", SealPublic.Features(), Sealed},
		"before the identity": {"ovndb", 0, AwaitsKey},
		"before the name":     {"", 0, AwaitsKey},
		"Docker":              {"0123456789ab", 0, Clear},
	} {
		s := &Snapshot{Ingress: true, Peers: map[netip.Addr]string{self: "ovnda", peer: c.name}}
		if c.features != 0 {
			s.Identities = map[string]Identity{"b": {NodeID: "b", Name: "ovndb", VTEP: peer, Features: c.features}}
		}
		for _, mode := range []SealMode{SealPublic, SealNone} {
			if got := s.Sealings(self, mode)[peer].Sealing; got != c.want {
				t.Errorf("%s, with mode %d: %d, want %d", what, mode, got, c.want)
			}
		}
	}
}

func TestSealingsOfExternalVTEPs(t *testing.T) {
	near, far := netip.MustParseAddr("10.1.1.1"), netip.MustParseAddr("203.0.113.1")
	s := &Snapshot{StaticVTEPs: []StaticVTEP{{VTEP: near}, {VTEP: far}}}
	if got := s.Sealings(netip.MustParseAddr("10.1.1.2"), SealPublic); len(got) != 1 || got[far].Sealing != Exposed {
		t.Errorf("%v, want only %s exposed", got, far)
	}
}

func TestParseSealMode(t *testing.T) {
	for text, want := range map[string]SealMode{"": SealPublic, "public": SealPublic, "ALL": SealAll, "none": SealNone, "true": 0} {
		if got, err := ParseSealMode(text); got != want || (err == nil) != (want != 0) {
			t.Errorf("%q: %d, %v; want %d", text, got, err, want)
		}
	}
}
