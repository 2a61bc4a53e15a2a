package flowrows

import (
	"fmt"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/policy"
)

// GoesOutside reports whether a flow is from a task or a container to a host outside.
func GoesOutside(f *types.Flow) bool {
	return f.ToKind == types.FlowOutside && (f.FromKind == types.FlowService || f.FromKind == types.FlowContainer)
}

// Needs returns the entries that a list of allowed hosts needs for a flow. If the flow lacks its node's decision,
// Needs guesses the name of the server.
func Needs(f *types.Flow) (needs []policy.Need) {
	if !GoesOutside(f) || f.Verdict == types.VerdictNoName {
		return nil
	}
	hosts := f.Hosts
	if hosts == nil {
		hosts = []types.FlowHost{{Name: f.To}}
	}
	for _, h := range hosts {
		needs = append(needs, policy.Need{Host: h.Name, Protocol: protocolOf(f), Port: f.Port, Private: h.Private})
	}
	return needs
}

// protocolOf returns 0 for a DNS question.
func protocolOf(f *types.Flow) uint8 {
	for number, name := range protocols {
		if name == f.Proto {
			return number
		}
	}
	return 0
}

// ApplyList judges an allowed flow again, by the service's current list of allowed hosts, which may be nil. The result
// differs from the node's decision only if the list has changed since. So an audit also covers earlier flows, and an
// added entry no longer counts as missing. guessed reports that the flow lacks its node's decision.
func ApplyList(f *types.Flow, list *policy.Hosts, audited bool) (guessed bool) {
	needs := Needs(f)
	if len(needs) == 0 {
		return false
	}
	guessed = f.Hosts == nil
	f.Hosts = hostsOf(needs)
	applies := audited || f.WouldDeny
	if list == nil || !applies || f.Verdict == types.VerdictDenied {
		return false
	}
	lacking := list.Lacking(needs)
	f.WouldDeny, f.Missing = len(lacking) > 0, policy.Shorten(policy.EntriesFor(lacking))
	return guessed
}

// ProxyWarning returns the sentence for a flow with [types.Flow.Proxy].
func ProxyWarning(f *types.Flow) string {
	return fmt.Sprintf("%s uses the proxy %s at port %s, so a list that allows the proxy also allows every host behind it: limit the hosts at the proxy, or stop using the proxy",
		f.From, f.To, f.PortText())
}
