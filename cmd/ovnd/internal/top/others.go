package top

import (
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// rows returns the rows of all sections, for this node and the others that it has asked. before is the
// previous reading, or nil.
func rows(before, after *types.Counters) []row {
	list := ownRows(before, after)
	var old map[string]types.NodeCounters
	if before != nil {
		old = index(before.Others, func(n *types.NodeCounters) string { return n.NodeID })
	}
	var more []row
	for _, n := range after.Others {
		at := peerRow(after, &n)
		if at < 0 {
			at, list = len(list), append(list, row{section: nodes, name: printable.Text(n.Hostname), connections: -1})
		}
		node := &list[at]
		if n.Counters == nil {
			reason, _, _ := strings.Cut(n.Error, ":") // without the remedy
			*node = row{section: nodes, name: node.name + " (no figures: " + printable.Text(reason) + ")", network: node.network, connections: -1}
			continue
		}
		its := ownRows(old[n.NodeID].Counters, n.Counters)
		its[0].name, its[0].network, its[0].roundTrip = node.name, node.network, node.roundTrip
		*node = its[0]
		more = append(more, slices.DeleteFunc(its, func(r row) bool { return r.section == nodes })...)
	}
	return addRows(list, more)
}

// peerRow returns the index of another node in the result of ownRows, or -1.
func peerRow(c *types.Counters, n *types.NodeCounters) int {
	i := slices.IndexFunc(c.Peers, func(p types.PeerCounters) bool {
		sameName := p.NodeID == "" && p.Hostname == n.Hostname
		return p.NodeID == n.NodeID || sameName
	})
	if i < 0 {
		return -1
	}
	return 1 + i // after this node's row
}

// addRows adds the rows of other nodes. It sums the rows that are for the same network, service or drop reason.
func addRows(list, more []row) []row {
	type key struct {
		section       section
		name, network string
	}
	at := make(map[key]int, len(list))
	for i, r := range list {
		at[key{r.section, r.name, r.network}] = i
	}
	for _, r := range more {
		r.name, r.network = printable.Text(r.name), printable.Text(r.network)
		k := key{r.section, r.name, r.network}
		if i, found := at[k]; found && r.section != tasks && r.section != guests {
			list[i].add(&r)
			continue
		}
		at[k] = len(list)
		list = append(list, r)
	}
	return list
}

func (r *row) add(other *row) {
	r.in += other.in
	r.out += other.out
	r.packets += other.packets
	r.dropped += other.dropped
	r.total += other.total
	r.connections += max(other.connections, 0)
	r.roundTrip = max(r.roundTrip, other.roundTrip)
}
