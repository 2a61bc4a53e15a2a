package remote

import (
	"context"
	"net/url"
	"time"

	"github.com/ovnd/ovnd/api/types"
)

// CountersPath is the route of a node's counters.
const CountersPath = "/ovnd/counters"

const (
	// countersTimeout limits the wait for the counters of all other nodes.
	countersTimeout = 2 * time.Second
	// maxCounters limits the counters of one node, in bytes.
	maxCounters = 16 << 20
)

// OtherCounters asks the other nodes for their counters.
func (rm *Client) OtherCounters(ctx context.Context) (list []types.NodeCounters) {
	nodes, _ := rm.OtherNodes() // a worker gets none, and reports only its own counters
	for _, a := range Ask[types.Counters](ctx, rm, nodes, url.URL{Path: CountersPath}, countersTimeout, maxCounters) {
		c := types.NodeCounters{NodeID: a.ID, Hostname: a.Hostname, Counters: a.Value}
		if a.Err != nil {
			c.Error = a.Err.Error()
		} else {
			c.Counters.Others = nil
		}
		list = append(list, c)
	}
	return list
}
