package volumes

import (
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/spec"
)

// Holding returns the tasks that volumes hold on a node, by volume.
func Holding(tx store.ReadTx, nodeID string) (map[string][]string, error) {
	p, err := readVolumePlan(tx)
	if err != nil {
		return nil, err
	}
	p.takeStock()
	held := make(map[string][]string)
	for at, tasks := range p.users {
		for _, t := range tasks {
			if at.NodeID == nodeID && slices.Contains(p.pinned(t), at.Name) && !slices.Contains(held[at.Name], SlotName(t)) {
				held[at.Name] = append(held[at.Name], SlotName(t))
			}
		}
	}
	return held, nil
}

// A Crowding is a stable slot that shares its node with another, although a node without any could take it.
type Crowding struct{ Slot, Volume, Node, FreeNode string }

// FindCrowding returns a Crowding for each service that has one. Volumes keep such slots where they are.
func FindCrowding(tx store.ReadTx) (found []Crowding) {
	p, err := readVolumePlan(tx)
	if err != nil {
		return nil
	}
	p.takeStock()
	told := make(map[string]bool)
	for _, t := range slices.Backward(p.tasks) {
		n := p.node(t.NodeID)
		if p.stable[t.ServiceID] == nil || told[t.ServiceID] || !isWanted(t) || n == nil || p.siblingsOn(n, t) == 0 {
			continue
		}
		free := p.nodesWhere(func(o *swarmapi.Node) bool { return p.siblingsOn(o, t) == 0 && obstacle(o, t) == "" && !isEphemeral(o) })
		if volumes := p.pinned(t); len(free) > 0 && len(volumes) > 0 && !slices.ContainsFunc(volumes, func(v string) bool { return p.hasSiblings(t, v) }) {
			told[t.ServiceID] = true
			found = append(found, Crowding{Slot: SlotName(t), Volume: volumes[0], Node: spec.Hostname(n), FreeNode: UniqueName(p.nodes, free[0])})
		}
	}
	return found
}
