package flowlog

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
)

var addr = netip.MustParseAddr

func newPort() *PortNamer {
	self, other := addr("192.0.2.1"), addr("192.0.2.2")
	snap := &directory.Snapshot{
		ID: "net", Version: 1, Peers: map[netip.Addr]string{self: "g1", other: "g2"}, Legacy: map[string]bool{"docker": true},
		Identities: map[string]directory.Identity{
			"id2": {NodeID: "id2", Name: "g2", Hostname: "n2", Features: directory.FeatureFlowLog}, "id3": {NodeID: "id3", Name: "off"},
		},
	}
	for i, ep := range []*directory.Endpoint{
		{ServiceName: "local", NodeID: "g1", VTEP: self},
		{ServiceName: "api", VIP: addr("10.0.0.100"), NodeID: "g2", VTEP: other},
		{Kind: directory.LoadBalancer, NodeID: "g2", VTEP: other},
		{Name: "bob.key" + directory.GuestSuffix, NodeID: "g2", VTEP: other},
		{Name: "job", NodeID: "off"},
		{ServiceName: "old", NodeID: "docker"},
		{ServiceName: "new", NodeID: "unannounced"},
	} {
		snap.Endpoints = snap.Endpoints.With(addr(fmt.Sprint("10.0.0.", i+1)), ep)
	}
	p := &PortNamer{Owner: &Owner{Identity: func() Identity { return ServiceIdentity("db") }}, NetworkID: "net", Store: directory.NewStore(), VTEP: self}
	p.Store.Publish(snap)
	return p
}

func TestClients(t *testing.T) {
	p := newPort()
	for i, want := range []string{
		"", "api api id2", "node:n2  id2", "guest:bob  id2", "container:job nodes ", "old old ", "new new ?", "10.0.0.8 10.0.0.8 ?",
	} {
		got := ""
		if e, ok := p.Edge(flowtrack.Flow{Inbound: true, Remote: netip.AddrPortFrom(addr(fmt.Sprint("10.0.0.", i+1)), 1)}); ok {
			got = fmt.Sprint(e.From, " ", e.Source, " ", e.Origin)
		}
		if got != want {
			t.Errorf("client %d is %q, want %q", i+1, got, want)
		}
	}
}

func TestServerOutsideHasItsLastName(t *testing.T) {
	p, server := newPort(), addr("198.51.100.1")
	for _, want := range []string{"198.51.100.1", "a.example", "b.example"} {
		if want != server.String() {
			p.Owner.Lookups.Add(want, server)
		}
		if e, _ := p.Edge(flowtrack.Flow{Remote: netip.AddrPortFrom(server, 443)}); e.To.String() != want {
			t.Errorf("the server is %s, want %s", e.To, want)
		}
	}
}

func TestEachAnnouncementMarksOneFlow(t *testing.T) {
	p, task := newPort(), netip.MustParseAddrPort("10.0.0.2:80")
	p.Owner.Probes = new(Probes)
	p.Owner.Probes.Expect(6, netip.MustParseAddrPort("10.0.0.100:80"))
	p.Owner.Probes.Expect(6, task)
	p.Owner.Probes.Expect(17, task)
	for i, want := range []Note{Probe, Probe, NoNote} {
		if e, _ := p.Edge(flowtrack.Flow{Protocol: 6, Remote: task}); e.Note != want {
			t.Errorf("flow %d has note %d, want %d", i, e.Note, want)
		}
	}
}
