package overlay

import (
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// onlyNobody has rules for the service "web" that no client meets, and a task on a node that cannot enforce them.
func onlyNobody() policy.State {
	return policy.State{
		Services: map[string]*policy.Service{"web": {Name: "web", Labels: map[string]string{"ovnd.allow.80": "nobody"}}, "db": {Name: "db"}},
		Owners: map[string]*policy.Owner{
			"docker": {Kind: policy.KindOpenBalancer},
			"task":   {Kind: policy.KindTask, Machine: "docker", ServiceID: "web"},
			"client": {Kind: policy.KindTask, ServiceID: "db", Addrs: map[string]netip.Addr{plainNet.ID: on(plainNet, 10)}},
		},
	}
}

func TestRulesReachWorker(t *testing.T) {
	t.Parallel()
	a := newNode(t, "a").start()
	entry := serve(t, netip.AddrPortFrom(a.addr, 0), a.o.AcceptRules)
	b := a.newWorker("b").withVerdict(false).start().balance(2, plainNet)
	client, web := b.client(plainNet, 10), netip.AddrPortFrom(b.web(plainNet, 11).Addr(), 80)
	c := echo(t, client.DialContext, on(plainNet, vipHost), 80)
	defer b.Rules().Protect(plainNet.ID, web.Addr(), access.Service{ID: "web"})()
	var reset atomic.Bool
	b.sockets.watch(&bypass{bypassSource: &bypassSource{networkID: plainNet.ID, sw: b.sw, rules: b.rules}, from: client.Addr(), to: web}, func() { reset.Store(true) })

	a.control.policies <- onlyNobody()
	eventually.True(t, "the manager has the rules", func() bool { return a.Rules().Health().HasRules })
	wantWarnings(t, a.Warnings(), "Service web has rules, and a task on a node that cannot", "Label ovnd.allow.80 of service web names nobody")
	b.control.set(func(s *controlState) { s.entry = entry.String() })
	b.Reconnect()
	wantReset(t, c)
	eventually.True(t, "a bypass is reset", reset.Load)
	wantError(t, errors.New(client.Explain(t.Context(), encap.ProtocolTCP, web)), "service web does not allow port 80")
	equal(t, "denied in the flow log", b.forbids(plainNet.ID, firewall.Flow{Protocol: encap.ProtocolTCP, Local: netip.AddrPortFrom(client.Addr(), 1), Remote: web}), true)
	wantWarnings(t, b.warningsOf(types.WarnRuleUnmatched))

	b.stop()
	a.stop()
	b.start()
	eventually.True(t, "no manager", func() bool { return b.rules.Health().Lost != nil })
	wantWarnings(t, b.warningsOf(types.WarnRulesOutdated), "applies the last rules that it got")
}

func TestWarningsAboutSavedRules(t *testing.T) {
	n := newNode(t, "a")
	obstruct(t, n.o.gossipDir(), "rules.json")
	wantWarnings(t, n.start().Warnings(), "^error: The saved rules of services are lost")
	n.control.policies <- onlyNobody()
	eventually.True(t, "a failure to save", func() bool { return n.rules.Health().NotSaved != nil })
	wantWarnings(t, n.warningsOf(types.WarnRulesOutdated), "cannot be saved")
}

func TestRulesApplyToPortInHostMode(t *testing.T) {
	n := newNode(t, "a").start()
	n.control.policies <- policy.State{Services: map[string]*policy.Service{
		"web": {Name: "web", Labels: map[string]string{"ovnd.allow.80": "198.51.100.0/24"}, Subnets: prefixes("10.0.1.0/24")},
	}}
	eventually.True(t, "rules", func() bool { return n.rules.Health().HasRules })
	f := must(n.forward("web", directory.Port{Target: 80}, netip.Addr{}, nil))
	defer f.Close()
	if c, err := fromMachine(t.Context(), "tcp", netip.AddrPortFrom(n.addr, f.Number())); err == nil {
		defer c.Close()
	}
	eventually.True(t, "a denial", func() bool { return n.drops.Count(drops.PublishedDenied) == 1 })
}
