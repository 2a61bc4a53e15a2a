package observe

import (
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/top"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
)

// countersByNode returns the counters of this node and of the others that have answered, by node ID.
func countersByNode(c *types.Counters) map[string]*types.Counters {
	all := map[string]*types.Counters{c.NodeID: c}
	for _, n := range c.Others {
		if n.Counters != nil {
			all[n.NodeID] = n.Counters
		}
	}
	return all
}

// uiTotals sums up the counters of all nodes. before is the previous reading, or nil.
func uiTotals(before, after *types.Counters) ui.Totals {
	services, drops := top.Totals(before, after)
	totals := ui.Totals{Services: make(map[string]ui.ServiceTotal), Drops: dropsByNetwork(after)}
	totals.Drops[""] = drops
	for _, s := range services {
		sum := totals.Services[s.Name]
		sum.ByteRate += s.Rate
		sum.Connections += s.Connections
		sum.RoundTrip = max(sum.RoundTrip, s.RoundTrip.Seconds())
		totals.Services[s.Name] = sum
	}
	return totals
}

func dropsByNetwork(c *types.Counters) map[string]map[string]uint64 {
	drops := make(map[string]map[string]uint64)
	for _, node := range countersByNode(c) {
		for _, n := range node.Networks {
			if drops[n.Name] == nil {
				drops[n.Name] = make(map[string]uint64)
			}
			for reason, packets := range n.Drops {
				drops[n.Name][reason] += packets
			}
		}
	}
	return drops
}
