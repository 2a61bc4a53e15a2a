package top

import (
	"time"

	"github.com/ovnd/ovnd/api/types"
)

// A ServiceTotal is the traffic of a service on one network, summed over the nodes.
type ServiceTotal struct {
	Name, Network string
	Rate          float64 // bytes per second, in both directions
	Connections   int     // open now
	RoundTrip     time.Duration
}

// Totals returns the sums that the table shows for services, and the dropped packets by reason. They include
// [types.Counters.Others]. before is the previous reading; if it is nil, the rates are 0.
func Totals(before, after *types.Counters) (list []ServiceTotal, dropped map[string]uint64) {
	dropped = make(map[string]uint64)
	for _, r := range rows(before, after) {
		switch r.section {
		case services:
			list = append(list, ServiceTotal{r.name, r.network, r.in + r.out, r.connections, r.roundTrip})
		case drops:
			dropped[r.name] = r.total
		}
	}
	return list, dropped
}
