// Package flowrows turns the rows of the flow log into the flows of the API, and finds the allowlist entries that a flow
// needs. It is apart from package flowlog because the switch must not link the API's types.
package flowrows

import (
	"cmp"
	"iter"
	"maps"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy"
)

// protocols has the values of [types.Flow.Proto]. DNS questions have the empty string.
var protocols = map[uint8]string{encap.ProtocolTCP: "tcp", encap.ProtocolUDP: "udp", encap.ProtocolICMP: "icmp"}

// Of returns the flows for some rows, in any order. The result is not nil.
func Of(rows map[flowlog.Key]*flowlog.Counts) []types.Flow {
	flows := make([]types.Flow, 0, len(rows))
	says := informative(maps.Keys(rows))
	for k, c := range rows {
		if says(k) {
			flows = append(flows, flowOf(k, c))
		}
	}
	return flows
}

// informative returns a filter that leaves out the DNS questions which add nothing to the other rows: answered
// questions for a name that a connection has used, and questions without records for a name that has records of another
// type.
func informative(rows iter.Seq[flowlog.Key]) func(flowlog.Key) bool {
	type use struct {
		from flowlog.Party
		name string
	}
	connected, resolved := make(map[use]bool), make(map[use]bool)
	for k := range rows {
		switch d := k.Decision; {
		case k.To.Kind != flowlog.Outside:
		case k.Protocol != 0:
			connected[use{k.From, cmp.Or(d.Host, k.To.Name)}] = true
			connected[use{k.From, d.TLSName}] = true
		case k.Verdict == flowlog.OK:
			resolved[use{k.From, k.To.Name}] = true
		}
	}
	return func(k flowlog.Key) bool {
		u := use{k.From, cmp.Or(k.Decision.Host, k.To.Name)}
		if k.Note == flowlog.NoData {
			return !connected[u] && !resolved[u]
		}
		return k.Protocol != 0 || k.Verdict != flowlog.OK || !connected[u]
	}
}

func flowOf(k flowlog.Key, c *flowlog.Counts) types.Flow {
	f := types.Flow{
		From: k.From.String(), To: k.To.String(), Port: k.Port, Proto: protocols[k.Protocol], Verdict: k.Verdict.String(),
		Connections: c.Connections, Bytes: c.Bytes, First: time.Unix(c.First, 0).UTC(), Last: time.Unix(c.Last, 0).UTC(),
		FromKind: k.From.Kind.String(), ToKind: k.To.Kind.String(), Origin: k.Origin,
		OpenerUnknown: k.Note == flowlog.OpenerUnknown, Probe: k.Note == flowlog.Probe,
	}
	if k.Source != "" && k.Note == flowlog.NoNote {
		f.Sources = []string{k.Source}
	}
	if d := k.Decision; d.Made {
		all, lacking := d.Needs(k.Protocol, k.Port)
		f.Hosts, f.Missing = hostsOf(all), policy.Shorten(policy.EntriesFor(lacking))
		f.WouldDeny = d.Lacks() && k.Verdict != flowlog.Denied
		f.Proxy = d.Proxy
	}
	return f
}

// hostsOf never returns nil.
func hostsOf(needs []policy.Need) []types.FlowHost {
	hosts := make([]types.FlowHost, len(needs))
	for i, n := range needs {
		hosts[i] = types.FlowHost{Name: n.Host, Private: n.Private}
	}
	return hosts
}
