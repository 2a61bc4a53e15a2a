package observe

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

func TestSuggestedHosts(t *testing.T) {
	flow := func(from, to string, hosts ...types.FlowHost) types.Flow {
		kind := types.FlowService
		if strings.Contains(from, ":") {
			kind = types.FlowContainer
		}
		return types.Flow{From: from, FromKind: kind, To: to, ToKind: types.FlowOutside, Proto: "tcp", Port: 443, Verdict: types.VerdictOK, Hosts: hosts}
	}
	audited, proxy, summed := flow("container:box", "c.test"), flow("api", "proxy.corp.test"), flow("api", "*", []types.FlowHost{}...)
	audited.WouldDeny, proxy.Proxy, summed.WouldDeny = true, true, true
	flows := []types.Flow{
		flow("api", "vault.test", types.FlowHost{Name: "192.0.2.1"}, types.FlowHost{Name: "vault.test"}),
		flow("api", "db.corp.test", types.FlowHost{Name: "db.corp.test", Private: true}),
		flow("api", "www.corp.test", types.FlowHost{Name: "www.corp.test"}),
		flow("api", "10.0.1.9", []types.FlowHost{}...), // on its own network
		flow("api", "old.test"), // of version 0.6
		flow("container:other", "d.test"), audited, proxy, summed,
	}
	api := policy.NewService("api", map[string]string{label.Egress.Key: "*.corp.test"})
	s := newSuggestion(policy.State{Services: map[string]*policy.Service{"id": api}}, false)
	s.addHosts(flows, types.FlowQuery{})
	var out strings.Builder
	s.print(&out)
	got := out.String() + strings.Join(s.warnings, "\n")
	for _, want := range []string{
		`ovnd.egress: "*.corp.test, 192.0.2.1, db.corp.test, old.test, vault.test"`, `Left out: host "*"`,
		"container:box: --label 'ovnd.egress=c.test'", "api uses the proxy proxy.corp.test",
	} {
		if !strings.Contains(got, want) || strings.Contains(got, "d.test'") {
			t.Errorf("want %q in\n%s", want, got)
		}
	}
}
