package bench

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
)

// listedHosts is the number of allowed hosts of the subject ovndEgressList.
const listedHosts = 1000

// buildEgressList is buildEgress for a sandbox with a list of allowed hosts.
func (p *plane) buildEgressList() error { return p.egressWith(p.setup.under()[1]) }

// guards returns the guard of the sandbox behind a gateway, as a node has one for each task. With a valid ListedSink
// it has names, wildcards and ranges, and has looked each name up. The sink is the last entry.
func (s *switchSpec) guards() (*allowlist.Table, error) {
	table, owner := new(allowlist.Table), new(flowlog.Owner)
	guard := allowlist.NewGuard(allowlist.Config{Owner: owner})
	table.Add(inner[0], guard, nil)
	if !s.ListedSink.IsValid() {
		return table, nil
	}
	entries := make([]string, listedHosts)
	for i := range entries {
		name, addr := fmt.Sprintf("host%d.example", i), netip.AddrFrom4([4]byte{11, byte(i >> 8), byte(i), 1})
		owner.Lookups.Add(name, addr)
		entries[i] = [...]string{name, "*." + name, netip.PrefixFrom(addr, 24+i%8).String()}[i%3]
	}
	entries[listedHosts-1] = "sink.example:all"
	owner.Lookups.Add("sink.example", s.ListedSink)
	return table, guard.Set(policy.Egress{Limited: true, Hosts: strings.Join(entries, ",")})
}
