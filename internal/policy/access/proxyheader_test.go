package access

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

const noHeader, keep, header = directory.ClientAddressNode, directory.ClientAddressKeep, directory.ClientAddressProxy

// learn gives the node a policy in which db has a label, and the tasks of some versions stay.
func (n *node) learn(label directory.ClientAddress, staying ...uint64) {
	s := &policy.Service{Name: "db", ClientAddress: &label, SpecVersions: staying}
	if label == header {
		s.ProxyPorts, s.Subnets = []uint16{80}, []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")}
	}
	n.receive(&policy.Change{Reset: true, Services: map[string]*policy.Service{"db": s}})
	eventually.Within(time.Minute).True(n.t, "the node has the policy", func() bool { return n.Policy().Service("db") == s })
}

func TestWhichTaskGetsHeader(t *testing.T) {
	client := netip.MustParseAddrPort("198.51.100.9:1")
	for name, c := range map[string]struct {
		label      directory.ClientAddress
		staying    []uint64
		version    uint64
		have, want directory.ClientAddress // of the task
		getsHeader bool                    // before the task has followed the label
	}{
		"the label alone is added":              {header, []uint64{1, 5}, 1, noHeader, header, true},
		"the label alone is removed":            {noHeader, []uint64{1, 5}, 1, header, noHeader, true},
		"an old task has no header":             {header, []uint64{5}, 1, noHeader, noHeader, false},
		"an old task has keep":                  {header, []uint64{5}, 1, keep, keep, false},
		"an old task has a header":              {keep, []uint64{5}, 1, header, header, true},
		"keep applies to an old task":           {keep, []uint64{5}, 1, noHeader, keep, false},
		"the policy lags behind a new header":   {noHeader, []uint64{1}, 5, header, header, true},
		"the policy lags behind a lost header":  {header, []uint64{1}, 5, noHeader, noHeader, false},
		"a manager of 0.11 adds the label":      {header, nil, 1, noHeader, header, true},
		"a task of 0.11 or a guest gets it":     {header, []uint64{5}, 0, noHeader, header, true},
		"a task of 0.11 or a guest has lost it": {noHeader, []uint64{5}, 0, header, noHeader, false},
	} {
		n := newNode(t, "", true)
		n.learn(c.label, c.staying...)
		if got := n.ClientAddressOfTask("db", c.version, c.have); got != c.want {
			t.Errorf("%s: the task follows the value %d, want %d", name, got, c.want)
		}
		to := clientaddr.Backend{ServiceID: "db", SpecVersion: c.version, ExpectsHeader: c.have == header}
		if got := n.HeaderFor(to, client, client) != nil; got != c.getsHeader {
			t.Errorf("%s: the task gets a header: %t", name, got)
		}
	}
}

func TestHeaderHidesNeighbours(t *testing.T) {
	n := newNode(t, "", true)
	n.learn(header, 1)
	task := clientaddr.Backend{ServiceID: "db", SpecVersion: 1, View: clientaddr.View{
		Gateway: netip.MustParsePrefix("172.19.0.1/16"), Subnets: []netip.Prefix{netip.MustParsePrefix("10.0.7.3/24")},
	}}
	guest := clientaddr.Backend{ServiceID: "db"}
	standIn := func(a string) string { return clientaddr.StandIn(netip.MustParseAddr(a)).String() + ":1" }
	for _, c := range []struct {
		to           clientaddr.Backend
		client, want string
	}{
		{task, "127.0.0.1:1", "192.88.99.1:1"},
		{task, "172.19.0.9:1", standIn("172.19.0.9")},
		{task, "10.0.7.9:1", standIn("10.0.7.9")},
		{guest, "127.0.0.1:1", "192.88.99.1:1"},
		{guest, "172.19.0.9:1", "172.19.0.9:1"},
		{guest, "10.0.0.9:1", standIn("10.0.0.9")},
	} {
		server := netip.MustParseAddrPort("192.0.2.1:80")
		got, want := n.HeaderFor(c.to, netip.MustParseAddrPort(c.client), server), clientaddr.ProxyHeader(netip.MustParseAddrPort(c.want), server)
		if string(got) != string(want) {
			t.Errorf("the header for %s is %x, want that for %s", c.client, got, c.want)
		}
	}
}

// addBalancer puts the load balancer of another node on the network.
func (n *node) addBalancer(addr netip.Addr, namesClients bool, hasIdentity bool) {
	snap := *n.networks.Load("net")
	snap.Version++
	snap.Endpoints = snap.Endpoints.With(addr, &directory.Endpoint{Addr: addr, VTEP: addr, NamesClients: namesClients})
	if snap.Identities == nil {
		snap.Identities = make(map[string]directory.Identity)
	}
	if hasIdentity { // as the other nodes of ovnd have
		snap.Identities[addr.String()] = directory.Identity{VTEP: addr}
	}
	n.networks.Publish(&snap)
}

func TestWhoReachesHeaderPort(t *testing.T) {
	current, own, docker := netip.MustParseAddr("10.0.0.97"), netip.MustParseAddr("10.0.0.96"), netip.MustParseAddr("10.0.0.95")
	mark, inGrace := firewall.HeaderFollows, time.Now().Add(time.Hour)
	for name, c := range map[string]struct {
		label        directory.ClientAddress
		markedFrom   time.Time
		from, client netip.Addr
		open         bool
		want         firewall.Verdict
	}{
		"a marked SYN":                             {label: header, from: current, client: mark, want: allow},
		"a marked SYN after the label has gone":    {label: noHeader, from: current, client: mark, want: allow},
		"a balancer that lags":                     {label: header, from: current, want: deny},
		"one that lags behind the label alone":     {label: header, from: current, markedFrom: inGrace, want: allow},
		"an open connection after a restart":       {label: noHeader, from: current, open: true, want: allow},
		"this node's balancer":                     {label: header, from: own, want: allow},
		"that one after the label has gone":        {label: noHeader, from: own, want: deny},
		"a balancer of Docker":                     {label: header, from: docker, want: deny},
		"a balancer for a client of the VIP":       {label: noHeader, from: current, client: web, want: deny},
		"a task":                                   {label: noHeader, from: web, want: deny},
		"a task that sets the mark":                {label: noHeader, from: web, client: mark, want: deny},
		"an address that gossip has not announced": {label: header, from: api, client: mark, want: unknown},
	} {
		n := newNode(t, "", true)
		n.addBalancer(current, true, true)
		n.addBalancer(own, true, false)
		n.addBalancer(docker, false, false)
		n.learn(c.label, 5)
		n.Protect("net", db, Service{ID: "db", Header: &HeaderPorts{TCP: []uint16{80}, MarkedFrom: c.markedFrom}})
		rules, _ := n.rules.Load(db)
		flow := firewall.Flow{Protocol: encap.ProtocolTCP, Local: netip.AddrPortFrom(db, 80), Remote: netip.AddrPortFrom(c.from, 1), Inbound: true}
		if got := rules.(firewall.Rules).Decide(firewall.Query{Flow: flow, Client: c.client, Open: c.open}); got != c.want {
			t.Errorf("%s: verdict %d, want %d", name, got, c.want)
		}
	}
}

// A task that expects the header is guarded on its other networks too, whatever the label says.
func TestHeaderPortOutlivesLabel(t *testing.T) {
	n := newNode(t, "", false)
	n.ProtectVIPs("net", lb, nil)
	release := n.Protect("net", db, Service{ID: "db", Header: &HeaderPorts{TCP: []uint16{80}}})
	viaVIP := func(port uint16) firewall.Verdict { return n.verdict(lb, web, netip.AddrPortFrom(dbVIP, port)) }
	if viaVIP(80) != deny || viaVIP(81) != open {
		t.Errorf("without a manager the VIP's verdicts are %d and %d", viaVIP(80), viaVIP(81))
	}
	n.learn(noHeader, 5)
	n.expect("other tasks are refused", deny, deny)
	if got := n.verdict(db, web, netip.AddrPortFrom(db, 81)); viaVIP(80) != deny || got != allow {
		t.Errorf("the VIP's verdict is %d, and that for another port %d", viaVIP(80), got)
	}
	release()
	if rules, _ := n.rules.Load(lb); rules != nil {
		t.Error("the balancer still has a filter")
	}
}
