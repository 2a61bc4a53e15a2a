package observe

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/ui"
	"github.com/ovnd/ovnd/internal/model/policy"
)

func TestDeniedEdgeNamesRuleAndCommand(t *testing.T) {
	service := func(name string, labels map[string]string) swarm.Service {
		labels[policy.LabelStack] = "shop"
		return swarm.Service{ID: name, Spec: swarm.ServiceSpec{Annotations: swarm.Annotations{Name: name, Labels: labels}}}
	}
	denied := func(from string) ui.Flow {
		return ui.Flow{Flow: types.Flow{
			From: from, FromKind: types.FlowService, To: "shop_db", ToKind: types.FlowService,
			Port: 5432, Proto: "tcp", Verdict: types.VerdictDenied, Sources: []string{policy.SourceOfService(from)},
		}}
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
