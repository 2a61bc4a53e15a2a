package observe

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

func TestDeniedEdgeNamesRuleAndCommand(t *testing.T) {
	service := func(name string, labels map[string]string) swarm.Service {
		labels[policy.LabelStack] = "shop"
		return swarm.Service{ID: name, Spec: swarm.ServiceSpec{Annotations: swarm.Annotations{Name: name, Labels: labels}}}
	}
	denied := func(from string) ui.Flow {
		return ui.Flow{
			From: from, FromKind: types.FlowService, To: "shop_db", ToKind: types.FlowService,
			Port: 5432, Proto: "tcp", Verdict: types.VerdictDenied, Sources: []string{policy.SourceOfService(from)},
		}
	}
	var g ui.Graph
	g.Parties, g.Edges = edgesOf([]ui.Flow{denied("shop_api"), denied("shop_web")}, func(*types.Flow) string { return ui.SealingLocal })
	addRules(&g, []swarm.Service{
		service("shop_api", map[string]string{}), service("shop_web", map[string]string{}),
		service("shop_db", map[string]string{"ovnd.allow.5432": "api"}),
	})
	if db := g.Parties[1]; db.Stack != "shop" || db.Rules != "ovnd.allow.5432=api" || g.Parties[0].Rules != "" {
		t.Errorf("parties: %+v", g.Parties)
	}
	if got := g.Edges[0].Remedies; got != nil {
		t.Errorf("a client that has been allowed since gets %q", got)
	}
	if got := g.Edges[1].Remedies; len(got) != 1 || !strings.HasSuffix(got[0], "--label-add 'ovnd.allow.5432=api,web' shop_db") {
		t.Errorf("remedies: %q", got)
	}
}

func TestDeniedHostNamesListAndCommand(t *testing.T) {
	denied := func(to, proto string, port uint16) ui.Flow {
		return ui.Flow{From: "api", FromKind: types.FlowService, To: to, ToKind: types.FlowOutside, Port: port, Proto: proto, Verdict: types.VerdictDenied}
	}
	var g ui.Graph
	flows := []ui.Flow{denied("a.test", "", 0), denied("a.test", "tcp", 22), denied("b'.test", "", 0)}
	g.Parties, g.Edges = edgesOf(flows, func(*types.Flow) string { return ui.SealingOutside })
	addRules(&g, []swarm.Service{{Spec: swarm.ServiceSpec{Annotations: swarm.Annotations{Name: "api", Labels: map[string]string{label.Egress.Key: "a.test"}}}}})
	if got := g.Parties[2]; got.Egress != "ovnd.egress=a.test" {
		t.Errorf("the service: %+v", got)
	}
	if got := g.Edges[0].Remedies; len(got) != 1 || !strings.HasSuffix(got[0], "'ovnd.egress=a.test,a.test:22' api") || g.Edges[1].Remedies != nil {
		t.Errorf("remedies: %q and %q", got, g.Edges[1].Remedies)
	}
}
