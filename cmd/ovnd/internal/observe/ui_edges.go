package observe

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
)

// maxEdgeFlows is the number of flows that the page lists for an edge.
const maxEdgeFlows = 100

// A partyGroup is a class of parties that the page folds into one if there are more than limit.
type partyGroup struct {
	plural string
	limit  int // 0: never folded
}

var (
	outsideClients   = partyGroup{"outside clients", 3}
	outsideAddresses = partyGroup{"outside addresses", 3}
	outsideNames     = partyGroup{"outside names", 6}
	unresolvedNames  = partyGroup{"unresolved names", 3}
	groupsByKind     = map[string]partyGroup{
		types.FlowGuest:     {"guests", 6},
		types.FlowContainer: {"containers", 6},
		types.FlowNode:      {"nodes", 6},
	}
)

// A flowEnd is the client or the server of a flow.
type flowEnd struct {
	name, kind string
	group      partyGroup
}

// endOf returns an end within the swarm. The page draws a service of Compose like other services.
func endOf(name, kind string) flowEnd {
	if isComposeService(name, kind) {
		kind = types.FlowService
	}
	return flowEnd{name, kind, groupsByKind[kind]}
}

// isComposeService reports whether an end of a flow stands for the containers of a service of Compose.
func isComposeService(name, kind string) bool {
	return kind == types.FlowContainer && !strings.HasPrefix(name, kind+":")
}

func clientOf(f *types.Flow) flowEnd {
	if f.FromKind == types.FlowOutside {
		return flowEnd{f.From, f.FromKind, outsideClients}
	}
	return endOf(f.From, f.FromKind)
}

func serverOf(f *types.Flow) flowEnd {
	end := endOf(f.To, f.ToKind)
	if f.ToKind != types.FlowOutside {
		return end
	}
	switch _, err := netip.ParseAddr(f.To); {
	case f.Verdict == types.VerdictNoName:
		end.group = unresolvedNames
	case err == nil || f.To == "*":
		end.group = outsideAddresses
	default:
		end.group = outsideNames
	}
	return end
}

// partiesOf returns the party that stands for each end of the flows.
func partiesOf(flows []ui.Flow) map[flowEnd]ui.Party {
	parties := make(map[flowEnd]ui.Party)
	for i := range flows {
		for _, end := range []flowEnd{clientOf(&flows[i].Flow), serverOf(&flows[i].Flow)} {
			parties[end] = ui.Party{ID: end.kind + "/" + end.group.plural + "/" + end.name, Name: end.name, Kind: end.kind}
		}
	}
	sizes := make(map[partyGroup]int)
	for end := range parties {
		sizes[end.group]++
	}
	for end := range parties {
		if g := end.group; g.limit > 0 && sizes[g] > g.limit {
			parties[end] = ui.Party{ID: g.plural, Name: fmt.Sprintf("%d %s", sizes[g], g.plural), Kind: end.kind}
		}
	}
	return parties
}

// edgesOf groups flows by their parties. Both results are sorted by ID. It reorders flows.
func edgesOf(flows []ui.Flow, sealing func(*types.Flow) string) ([]ui.Party, []ui.Edge) {
	slices.SortFunc(flows, compareUIFlows)
	parties := partiesOf(flows)
	byEnds := make(map[[2]string][]ui.Flow)
	for _, f := range flows {
		ends := [2]string{parties[clientOf(&f.Flow)].ID, parties[serverOf(&f.Flow)].ID}
		byEnds[ends] = append(byEnds[ends], f)
	}
	edges := make([]ui.Edge, 0, len(byEnds))
	for ends, its := range byEnds {
		edges = append(edges, newEdge(ends[0], ends[1], its, sealing))
	}
	slices.SortFunc(edges, func(a, b ui.Edge) int { return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To)) })
	list := slices.SortedFunc(maps.Values(parties), func(a, b ui.Party) int { return cmp.Compare(a.ID, b.ID) })
	return slices.Compact(list), edges
}

func newEdge(from, to string, flows []ui.Flow, sealing func(*types.Flow) string) ui.Edge {
	e := ui.Edge{From: from, To: to, Verdicts: make(map[string]uint64), Flows: flows[:min(len(flows), maxEdgeFlows)]}
	e.More = len(flows) - len(e.Flows)
	ways := make(sealingSet)
	for _, f := range flows {
		e.ByteRate += f.ByteRate
		e.ConnectionRate += f.ConnectionRate
		e.Verdicts[f.Verdict] += f.Connections
		e.WouldDeny = e.WouldDeny || f.WouldDeny
		ways[sealing(&f.Flow)] = true
	}
	e.Sealing = ways.summary()
	return e
}

// compareUIFlows puts failures first. It ignores the counts, so that rows stay in place while they grow.
func compareUIFlows(a, b ui.Flow) int {
	rank := func(verdict string) string { return strings.Replace(verdict, types.VerdictOK, "~", 1) }
	return cmp.Or(cmp.Compare(rank(a.VerdictText()), rank(b.VerdictText())), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Proto, b.Proto),
		cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To))
}
