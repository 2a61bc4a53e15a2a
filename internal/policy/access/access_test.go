package access

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/crypto/swarmtest"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

var (
	db, dbVIP = netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.100")
	api, web  = netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")
	lb        = netip.MustParseAddr("10.0.0.99")
	quiet     = slog.New(slog.DiscardHandler)
)

const allow, deny, unknown, open = firewall.Allow, firewall.Deny, firewall.Unknown, firewall.Ignore

func labelsFor(sources string) map[string]string { return map[string]string{"ovnd.allow.80": sources} }

// stateWith returns a swarm in which db has some labels.
func stateWith(labels map[string]string) *policy.Change {
	task := func(id string, addr netip.Addr) *policy.Owner {
		return &policy.Owner{Kind: policy.KindTask, ServiceID: id, Addrs: map[string]netip.Addr{"net": addr}}
	}
	return &policy.Change{
		Reset:    true,
		Services: map[string]*policy.Service{"db": {Name: "db", Labels: labels}, "api": {Name: "api"}, "web": {Name: "web"}},
		Owners:   map[string]*policy.Owner{"api.1": task("api", api), "web.1": task("web", web)},
	}
}

// run runs a part until the test ends, or stop is called.
func run(t *testing.T, part func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { part(ctx) })
	stop = func() { cancel(); wg.Wait() }
	t.Cleanup(stop)
	return stop
}

// A node is an enforcer with a switch that only keeps the rules of its ports.
type node struct {
	*Enforcer
	t       *testing.T
	rules   sync.Map // by address
	stop    func()
	changes atomic.Int32 // that Run has reported
}

func (n *node) SetRules(_ string, addr netip.Addr, r firewall.Rules) { n.rules.Store(addr, r) }
func (*node) ReviewFlows()                                           {}

func newNode(t *testing.T, file string, ingress bool) *node {
	snap := &directory.Snapshot{Version: 1, ID: "net", Ingress: ingress}
	snap.Endpoints = snap.Endpoints.With(db, &directory.Endpoint{Addr: db, ServiceID: "db", VIP: dbVIP})
	snap.Endpoints = snap.Endpoints.With(web, &directory.Endpoint{Addr: web, ServiceID: "web"})
	snap.Services, snap.VIPs = directory.Services(snap.Endpoints)
	store := directory.NewStore()
	store.Publish(snap)
	n := &node{t: t}
	n.Enforcer = NewEnforcer(n, store, file, func() { n.changes.Add(1) }, quiet)
	n.stop = run(t, n.Run)
	return n
}

func (n *node) verdict(port, from netip.Addr, to netip.AddrPort) firewall.Verdict {
	r, _ := n.rules.Load(port)
	if r == nil {
		return open
	}
	return r.(firewall.Rules).Decide(firewall.Query{Protocol: encap.ProtocolTCP, Local: to, Remote: netip.AddrPortFrom(from, 1), Inbound: true})
}

// expect waits until port 80 of db has these verdicts for api and web.
func (n *node) expect(what string, forAPI, forWeb firewall.Verdict) {
	n.t.Helper()
	to := netip.AddrPortFrom(db, 80)
	eventually.Within(time.Minute).True(n.t, what, func() bool { return n.verdict(db, api, to) == forAPI && n.verdict(db, web, to) == forWeb })
}

func TestRulesFollowTheService(t *testing.T) {
	n := newNode(t, "", false)
	release := n.Protect("net", db, Service{ID: "db", HadRules: true})
	n.expect("a task accepts nothing before its rules are known", unknown, unknown)
	n.receive(stateWith(labelsFor("api")))
	n.expect("the rules hold", allow, deny)
	n.receive(stateWith(nil))
	n.expect("a service without rules is open", open, open)
	n.receive(stateWith(labelsFor("web")))
	n.expect("new rules hold", deny, allow)
	n.receive(&policy.Change{Services: map[string]*policy.Service{"db": nil}, Owners: map[string]*policy.Owner{"web.1": nil}})
	eventually.Within(time.Minute).True(t, "the service is removed", func() bool { return n.Policy().Service("db") == nil })
	n.expect("the tasks of a removed service keep their rules", deny, allow)
	release()
	n.expect("the address is free", open, open)
}

func TestRulesOutliveTheNode(t *testing.T) {
	file := filepath.Join(t.TempDir(), "rules.json")
	n := newNode(t, file, false)
	n.receive(stateWith(labelsFor("api")))
	eventually.Within(time.Minute).True(t, "the rules are saved", func() bool { _, err := os.Stat(file); return err == nil })
	n.stop()

	n = newNode(t, file, false)
	n.Protect("net", db, Service{ID: "db"})
	n.expect("the saved rules hold", allow, deny)
	n.stop()

	os.WriteFile(file, []byte("{"), 0o600)
	n = newNode(t, file, false)
	n.Protect("net", db, Service{ID: "db"})
	n.expect("without its rules the node accepts nothing", unknown, unknown)
	if !n.Health().Damaged {
		t.Error("the node is healthy")
	}
	n.receive(stateWith(nil))
	n.expect("a manager ends that", open, open)
}

func TestBalancerAndBypass(t *testing.T) {
	n := newNode(t, "", false)
	n.Protect("net", db, Service{ID: "db"})
	n.ProtectVIPs("net", lb, nil)
	n.changes.Store(0)
	n.receive(stateWith(labelsFor("api")))
	server := netip.AddrPortFrom(db, 80)
	eventually.Within(time.Minute).True(t, "only web's connection has to be reset", func() bool {
		return n.changes.Load() > 0 && n.AllowsTCP("net", api, server) && !n.AllowsTCP("net", web, server)
	})
	vip := netip.AddrPortFrom(dbVIP, 80)
	if n.verdict(lb, api, vip) != allow || n.verdict(lb, web, vip) != deny || n.verdict(db, lb, netip.AddrPortFrom(db, 80)) != allow {
		t.Error("the balancer has to check its clients, and the task to trust it")
	}
	reset := encap.NewTCPSegment(vip, netip.AddrPortFrom(web, 1), encap.TCPFlagRST, 1, 1, 0)
	if rules, _ := n.rules.Load(lb); firewall.New(rules.(firewall.Rules)).Out(reset) != firewall.Pass {
		t.Error("a forbidden client does not learn that its connection has ended")
	}
	if why := n.Explain("net", encap.ProtocolTCP, web, vip); !strings.Contains(why, "ovnd.allow.80") {
		t.Errorf("explanation %q", why)
	}
}

// On the ingress network only published ports are open, and not to the tasks of other services.
func TestIngress(t *testing.T) {
	n := newNode(t, "", true)
	n.Protect("net", db, Service{ID: "db", Published: []directory.Port{{Protocol: directory.TCP, Target: 80}}})
	n.receive(stateWith(labelsFor("any")))
	n.expect("gossip knows web as a task, and api may be a node", allow, deny)
	if n.verdict(db, api, netip.AddrPortFrom(db, 81)) != deny {
		t.Error("a port that is not published is open")
	}
}

// Only ovnd's load balancers check the address of a published port's client.
func TestLimitedPortRefusesDockersBalancer(t *testing.T) {
	snap := &directory.Snapshot{Ingress: true}
	snap.Endpoints = snap.Endpoints.With(lb, &directory.Endpoint{Addr: lb, NamesClients: true})
	snap.Endpoints = snap.Endpoints.With(web, &directory.Endpoint{Addr: web})
	s := &Service{ID: "db", Published: []directory.Port{{Protocol: directory.TCP, Target: 80}}}
	for sources, want := range map[string][3]firewall.Verdict{"outside": {allow, allow, allow}, "192.0.2.1": {allow, deny, firewall.Unknown}} {
		service := &policy.Service{Labels: map[string]string{"ovnd.allow.80": sources}, Subnets: []netip.Prefix{}}
		p := policy.New(policy.State{Services: map[string]*policy.Service{"db": service}})
		for i, from := range []netip.Addr{lb, web, api} { // ovnd's, Docker's, and one that gossip has not announced
			q := firewall.Query{Protocol: encap.ProtocolTCP, Local: netip.AddrPortFrom(db, 80), Remote: netip.AddrPortFrom(from, 1), Inbound: true}
			if got := decideIngress(snap, p, s, q); got != want[i] {
				t.Errorf("%s, from %v: %v, want %v", sources, from, got, want[i])
			}
		}
	}
}

// A guest that serves db and a service without rules has db's rules wherever db's program may listen.
func TestSeveralServices(t *testing.T) {
	n := newNode(t, "", false)
	at := func(ports ...uint16) func(firewall.Flow) bool {
		return func(f firewall.Flow) bool { return slices.Contains(ports, f.Local.Port()) }
	}
	n.Protect("net", db, Service{ID: "db", Serves: at(80, 83)})
	n.Protect("net", db, Service{ID: "api", Serves: at(81, 83), Proxy: lb})
	n.receive(stateWith(labelsFor("api")))
	n.expect("db's port has its rules", allow, deny)
	for port, want := range map[uint16]firewall.Verdict{81: allow, 82: deny, 83: deny} {
		if got := n.verdict(db, web, netip.AddrPortFrom(db, port)); got != want {
			t.Errorf("port %d: %v, want %v", port, got, want)
		}
	}
	if n.verdict(db, lb, netip.AddrPortFrom(db, 83)) != allow {
		t.Error("the rules of one service keep the other's proxy out")
	}
}

// Gossip may announce a published port before a manager has sent the service's rules.
func TestPublishedPortOfUnknownService(t *testing.T) {
	n := newNode(t, "", false)
	for late, labels := range map[firewall.Verdict]map[string]string{allow: nil, deny: labelsFor("api")} {
		changed := n.NextChange()
		n.receive(stateWith(labels))
		<-changed
		if n.DecidePublished("new", firewall.Query{}) != unknown || n.DecidePublished("new", firewall.Query{Late: true}) != late {
			t.Errorf("with the rules %v a client has to wait, and then get %v", labels, late)
		}
	}
}

func TestAwait(t *testing.T) {
	n := newNode(t, "", false)
	n.receive(stateWith(labelsFor("any")))
	short, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if err := n.Await(short, "db", labelsFor("api")); err == nil {
		t.Error("a task starts with older rules than its own")
	}
	go n.receive(stateWith(labelsFor("api")))
	if err := errors.Join(n.Await(short, "web", nil), n.Await(t.Context(), "db", labelsFor("api"))); err != nil {
		t.Error(err)
	}
}

// A store is a manager's, which the test fills through its feed.
type store struct {
	version uint64
	leader  bool
}

func (store) FollowPolicy(ctx context.Context, _ func(*policy.Change)) { <-ctx.Done() }
func (s store) StoreVersion() (uint64, bool, bool)                     { return s.version, s.leader, true }

func feedOf(t *testing.T, issue func(string) (crypto.Credentials, error), s store) *Feed {
	cred, err := issue("node")
	if err != nil {
		t.Fatal(err)
	}
	never := func(string) bool { return false }
	f := NewFeed(s, func() (*tls.Config, error) { return cred.TLS(never), nil }, never)
	run(t, f.Run)
	return f
}

// serve returns the address of a feed with a state.
func serve(t *testing.T, f *Feed, state *policy.Change) string {
	f.report(state)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go f.Accept(c)
		}
	}()
	return l.Addr().String()
}

// A node takes rules from managers only, and older ones only from the leader.
func TestFeed(t *testing.T) {
	ca, err := swarmtest.New("cluster")
	if err != nil {
		t.Fatal(err)
	}
	n := newNode(t, "", false)
	n.Protect("net", db, Service{ID: "db"})
	first := feedOf(t, ca.Manager, store{version: 10})
	var manager atomic.Value
	manager.Store(serve(t, first, stateWith(labelsFor("web"))))
	s := NewSubscriber(n.Enforcer, feedOf(t, ca.Worker, store{}), func() []string { return []string{manager.Load().(string)} }, quiet)
	run(t, s.Run)
	n.expect("the state arrives", deny, allow)
	first.report(&policy.Change{Services: map[string]*policy.Service{"db": {Name: "db", Labels: labelsFor("api")}}})
	n.expect("a change arrives", allow, deny)

	first.report(nil)
	for reason, f := range map[string]*Feed{"is not a manager": feedOf(t, ca.Worker, store{11, true}), "has version 9": feedOf(t, ca.Manager, store{version: 9})} {
		manager.Store(serve(t, f, stateWith(nil)))
		s.Wake()
		eventually.Within(time.Minute).True(t, "the node refuses a feed that "+reason, func() bool { err := n.Health().Lost; return err != nil && strings.Contains(err.Error(), reason) })
		n.expect("the rules stay", allow, deny)
	}
	manager.Store(serve(t, feedOf(t, ca.Manager, store{5, true}), stateWith(nil)))
	s.Wake()
	n.expect("the leader of a restored swarm is right", open, open)
}
