package apiserver

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/flow/flowlog/flowrows"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// Limits of another node's answer.
const (
	maxFlowName     = 300 // bytes
	maxFlowWarning  = 500
	maxNodeWarnings = 8
	maxFlowSources  = 256 // of one flow
	maxFlowHosts    = 64  // likewise; further ones begin another row
)

// unknownOrigin is the Origin of a client that its server's node did not know.
const unknownOrigin = "?"

// A flowSum adds up the answers of nodes. A connection between two nodes is in both logs. The copy of the server's
// node counts only if the client's node has not answered, or has no such row.
type flowSum struct {
	query    types.FlowQuery
	rules    *policy.Policy // has the current lists of allowed hosts; may be nil
	swarm    bool
	partial  bool            // some node has not answered
	answered map[string]bool // by node ID
	counted  map[counted]bool
	guessed  map[string]bool // the audited services with flows that lack a decision
	rows     []types.Flow
	cursor   []string
	warnings []string
}

// counted says that a node has connections of its own clients to a port. from is as [clientOf] returns it, or
// empty for any client.
type counted struct {
	nodeID, from, to, proto string
	port                    uint16
}

// clientOf returns a name for a flow's client on which both nodes agree. They agree only for services: the server's
// node takes another node's proxy for a container, for example.
func clientOf(f *types.Flow) string {
	if f.FromKind == types.FlowService {
		return f.From
	}
	return "no service"
}

func (s *flowSum) warn(text string) {
	s.warnings = append(s.warnings, printable.Cut(text, maxFlowWarning))
}

// addNode adds a node's answer to a query with a cursor, which may be empty. This node's own answer has no host name.
func (s *flowSum) addNode(a remote.Answer[types.FlowReport], cursor string) {
	node := "this node"
	if a.Hostname != "" {
		node = "node " + a.Hostname
	}
	if a.Err != nil {
		s.partial = true
		s.cursor = append(s.cursor, cursorEntry(a.ID, fromNow)) // the other nodes have answered for it
		s.warn(fmt.Sprintf("%s did not answer, so only its connections to other nodes are shown: %v", node, a.Err))
		return
	}
	if s.answered == nil {
		s.answered, s.counted = make(map[string]bool), make(map[counted]bool)
	}
	s.answered[a.ID] = positionIn(cursor, a.ID) != fromNow
	s.cursor = append(s.cursor, cursorEntry(a.ID, positionIn(a.Value.Cursor, a.ID)))
	s.rows = append(s.rows, a.Value.Flows...)
	for _, f := range a.Value.Flows {
		if f.Origin == "" && !f.OpenerUnknown {
			s.counted[counted{a.ID, clientOf(&f), f.To, f.Proto, f.Port}] = true
			s.counted[counted{a.ID, "", f.To, f.Proto, f.Port}] = true
		}
	}
	for _, text := range a.Value.Warnings[:min(len(a.Value.Warnings), maxNodeWarnings)] {
		s.warn(node + ": " + text)
	}
}

// isCopy reports whether another node's answer has the same connections.
func (s *flowSum) isCopy(f *types.Flow) bool {
	if f.Origin == unknownOrigin {
		return s.swarm && !s.partial
	}
	return f.Origin != "" && s.answered[f.Origin] && !s.isMissingAtOrigin(f)
}

// isMissingAtOrigin reports whether the client's node lacks a row, because its log is shorter, damaged or off.
func (s *flowSum) isMissingAtOrigin(f *types.Flow) bool {
	own := counted{f.Origin, clientOf(f), f.To, f.Proto, f.Port}
	isBalancer := f.FromKind == types.FlowNode // its node has the row under the name of the real client
	if isBalancer {
		own.from = ""
	}
	many := own
	many.port = 0
	switch {
	case s.query.Cursor != "": // the two nodes may count it in different seconds
		return false
	case f.From == f.To: // a replacement passes connections on to the tasks, and does not count them again
		return false
	case s.query.Denied, f.FromKind != types.FlowService && s.query.From != "": // the query may have left the row out
		return false
	}
	return !s.counted[own] && !s.counted[many]
}

func (s *flowSum) report() types.FlowReport {
	type key struct {
		from, to, proto, verdict string
		port                     uint16
		wouldDeny                bool // the remark of a probe hides it
	}
	flows, index := []types.Flow{}, make(map[key]int)
	for _, f := range s.rows {
		if s.isCopy(&f) {
			continue
		}
		cleanFlow(&f)
		s.updateDecision(&f)
		k := key{f.From, f.To, f.Proto, f.VerdictText(), f.Port, f.WouldDeny}
		if i, ok := index[k]; ok && len(flows[i].Hosts)+len(flows[i].Missing) < maxFlowHosts {
			addFlow(&flows[i], &f)
		} else {
			index[k] = len(flows)
			flows = append(flows, f)
		}
	}
	slices.SortFunc(flows, compareFlows)
	return types.FlowReport{Flows: flows, Swarm: s.swarm, Warnings: s.warnings, Cursor: strings.Join(s.cursor, ",")}
}

// updateDecision applies the client's current list of allowed hosts to a flow.
func (s *flowSum) updateDecision(f *types.Flow) {
	var list *policy.Hosts
	var audited bool
	if s.rules != nil && f.FromKind == types.FlowService {
		list, audited = s.rules.HostsOf(f.From)
	}
	if flowrows.ApplyList(f, list, audited) && !s.guessed[f.From] {
		if s.guessed == nil {
			s.guessed = make(map[string]bool)
		}
		s.guessed[f.From] = true
		s.warn(fmt.Sprintf("the audit of service %s may miss denials: some of its flows have only the server's name, as version 0.6 logged them. "+
			"Leave older flows out with --since", f.From))
	}
}

// cleanFlow makes each text of a flow one printable word. Clients and other nodes have chosen them.
func cleanFlow(f *types.Flow) {
	clean := func(text *string) { *text = strings.ReplaceAll(printable.Cut(*text, maxFlowName), " ", "?") }
	for _, text := range []*string{&f.From, &f.To, &f.Proto, &f.Verdict, &f.FromKind, &f.ToKind} {
		clean(text)
	}
	f.Origin, f.Sources = "", f.Sources[:min(len(f.Sources), maxFlowSources)]
	for i := range f.Sources {
		clean(&f.Sources[i])
	}
	f.Hosts, f.Missing = f.Hosts[:min(len(f.Hosts), maxFlowHosts)], f.Missing[:min(len(f.Missing), maxFlowHosts)]
	for i := range f.Hosts {
		clean(&f.Hosts[i].Name)
	}
	for i := range f.Missing {
		clean(&f.Missing[i])
	}
}

func addFlow(sum, f *types.Flow) {
	sum.Connections += f.Connections
	sum.Bytes += f.Bytes
	if f.First.Before(sum.First) {
		sum.First = f.First
	}
	if f.Last.After(sum.Last) {
		sum.Last = f.Last
	}
	for _, source := range f.Sources {
		if i, found := slices.BinarySearch(sum.Sources, source); !found && len(sum.Sources) < maxFlowSources {
			sum.Sources = slices.Insert(sum.Sources, i, source)
		}
	}
	sum.Proxy = sum.Proxy || f.Proxy
	sum.Hosts, sum.Missing = union(sum.Hosts, f.Hosts), union(sum.Missing, f.Missing)
	slices.Sort(sum.Missing)
}

// union appends the elements of more that list lacks.
func union[T comparable](list, more []T) []T {
	for _, one := range more {
		if !slices.Contains(list, one) {
			list = append(list, one)
		}
	}
	return list
}

// compareFlows orders by server and port, then puts failures last and the busiest clients first.
func compareFlows(a, b types.Flow) int {
	rank := func(f *types.Flow) string { return strings.TrimPrefix(f.Verdict, types.VerdictOK) }
	return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Proto, b.Proto), cmp.Compare(rank(&a), rank(&b)),
		cmp.Compare(b.Connections, a.Connections), cmp.Compare(a.From, b.From))
}
