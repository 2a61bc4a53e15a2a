package observe

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
)

// flowBetween returns one connection of 1000 bytes. A name with a dot is outside.
func flowBetween(from, to string, last time.Time) types.Flow {
	kind := func(name string) string {
		if kind, _, ok := strings.Cut(name, ":"); ok {
			return kind
		}
		if strings.Contains(name, ".") {
			return types.FlowOutside
		}
		return types.FlowService
	}
	return types.Flow{
		From: from, FromKind: kind(from), To: to, ToKind: kind(to), Port: 80, Proto: "tcp", Verdict: types.VerdictOK,
		Connections: 1, Bytes: 1000, Last: last,
	}
}

func reportOf(flows ...types.Flow) types.FlowReport { return types.FlowReport{Flows: flows} }

func graphOf(table *flowTable) *ui.Graph { return table.graph(&ui.State{}, swarmFacts{}) }

// The history counts towards the totals but not the rates, and a silent flow loses its rate and then its edge.
func TestFlowTableRates(t *testing.T) {
	var table flowTable
	now := time.Now()
	history := reportOf(flowBetween("web", "db", now))
	history.Warnings = []string{"a file is damaged"}
	table.reset(history, now.Add(-uiFlowAge), now)
	check := func(connections uint64, rate float64) {
		t.Helper()
		g := graphOf(&table)
		if e := g.Edges[0]; e.Verdicts[types.VerdictOK] != connections || e.ByteRate != rate || !slices.Equal(g.Warnings, history.Warnings) {
			t.Errorf("%+v with warnings %q, want %d connections and %v B/s", e, g.Warnings, connections, rate)
		}
	}
	check(1, 0)
	now = now.Add(2 * time.Second)
	table.add(reportOf(flowBetween("web", "db", now)), now)
	check(2, 500)
	for range rateReports {
		now = now.Add(time.Second)
		table.add(reportOf(), now)
	}
	check(2, 0)
	table.add(reportOf(), now.Add(uiFlowAge))
	if g := graphOf(&table); len(g.Edges)+len(g.Parties)+len(g.Warnings) > 0 {
		t.Errorf("after an hour: %+v", g)
	}
}

// A scan from outside is one edge, takes bounded memory, and does not displace the swarm's own flows.
func TestFlowTableScan(t *testing.T) {
	var table flowTable
	now := time.Now()
	table.reset(reportOf(flowBetween("web", "db", now.Add(-time.Minute)), flowBetween("web", "example.com", now.Add(time.Minute))), now, now)
	var scan types.FlowReport
	for i := range maxUIFlows + 500 {
		scan.Flows = append(scan.Flows, flowBetween(fmt.Sprintf("10.0.%d.%d", i/256, i%256), "web", now))
	}
	table.add(scan, now.Add(time.Second))
	g := graphOf(&table)
	var names []string
	for _, p := range g.Parties {
		names = append(names, p.Name)
	}
	if want := []string{"9998 outside clients", "example.com", "db", "web"}; !slices.Equal(names, want) {
		t.Fatalf("parties %q, want %q", names, want)
	}
	if e := g.Edges[0]; len(g.Edges) != 3 || len(e.Flows) != maxEdgeFlows || e.More != 9998-maxEdgeFlows || len(g.Warnings) != 1 {
		t.Errorf("%d edges, the first with %d flows and %d more; warnings %q", len(g.Edges), len(e.Flows), e.More, g.Warnings)
	}
}

// A node that has not answered is left out of the totals.
func TestUITotals(t *testing.T) {
	start := time.Now()
	reading := func(second uint64) *types.Counters {
		node := func(id string) *types.Counters {
			drops := map[string]uint64{"denied": 2}
			return &types.Counters{
				NodeID: id, Time: start.Add(time.Duration(second) * time.Second), Drops: drops,
				Networks: []types.NetworkCounters{{Name: "net", Drops: drops}},
				Services: []types.ServiceCounters{{Name: "web", Network: "net", Connections: 3, RxBytes: 100 * second}},
			}
		}
		c := node("a")
		c.Others = []types.NodeCounters{{NodeID: "b", Counters: node("b")}, {NodeID: "c", Error: "down"}}
		return c
	}
	got := uiTotals(reading(1), reading(2))
	if want := (ui.ServiceTotal{ByteRate: 200, Connections: 6}); got.Services["web"] != want {
		t.Errorf("web: %+v, want %+v", got.Services["web"], want)
	}
	if want := map[string]uint64{"denied": 4}; !maps.Equal(got.Drops[""], want) || !maps.Equal(got.Drops["net"], want) {
		t.Errorf("drops: %v", got.Drops)
	}
}

func TestEdgeFollowsTheAudit(t *testing.T) {
	var table flowTable
	now := time.Now()
	flow, probe := flowBetween("web", "db", now), flowBetween("job", "db", now)
	probe.Probe = true
	table.reset(reportOf(probe), now, now)
	for _, flow.WouldDeny = range []bool{false, true, false} {
		table.add(reportOf(flow), now)
		if edges := graphOf(&table).Edges; len(edges) != 1 || edges[0].WouldDeny != flow.WouldDeny {
			t.Errorf("%+v after %+v", edges, flow)
		}
	}
}
