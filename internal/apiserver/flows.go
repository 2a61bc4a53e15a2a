package apiserver

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/policy"
)

// This file serves the flow log. A manager adds up the logs of all nodes, and counts each connection once.

const (
	flowsPath = "/ovnd/flows"
	// How long a manager waits for the other nodes: for their history, and for new flows.
	flowsTimeout    = 20 * time.Second
	newFlowsTimeout = 2 * time.Second
	// fromNow is a node's position in a cursor if all that it has counted so far is to be skipped.
	fromNow = math.MaxInt64
)

// A FlowBackend has a node's flow log.
type FlowBackend interface {
	// Flows returns the rows of this node that a query selects, with their Origin. If the query has a cursor,
	// after is this node's position in it, or 0 if it has none. next is the position for the following query.
	Flows(ctx context.Context, q types.FlowQuery, after int64) (r types.FlowReport, next int64, err error)
	// SaveFlows writes the log to the disk.
	SaveFlows(ctx context.Context) error
}

// flowAPI serves the flow log.
type flowAPI struct {
	backend FlowBackend
	rm      *remote.Client
	rules   func() *policy.Policy
}

// FlowRoutes serves the flow log. rules returns the current rules of services.
func FlowRoutes(backend FlowBackend, rules func() *policy.Policy, others *remote.Client) []router.Route {
	a := &flowAPI{backend, others, rules}
	return []router.Route{
		router.NewGetRoute(flowsPath, serveFlows(a.audited)),
		router.NewPostRoute(flowsPath+"/save", func(ctx context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
			if err := backend.SaveFlows(ctx); err != nil {
				return err
			}
			return httputils.WriteJSON(w, http.StatusOK, struct{}{})
		}),
	}
}

// ownFlows answers a manager with the rows of this node alone.
func ownFlows(backend FlowBackend, others *remote.Client, audit remote.AuditFunc) httputils.APIFunc {
	a := &flowAPI{backend: backend, rm: others}
	return serveFlows(func(ctx context.Context, q types.FlowQuery) (types.FlowReport, error) {
		if q.Cursor == "" || q.Cursor == types.FlowsFromNow { // followers ask every second
			audit(ctx, "flows", "")
		}
		return a.own(ctx, q)
	})
}

func serveFlows(answer func(context.Context, types.FlowQuery) (types.FlowReport, error)) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		q, err := readFlowQuery(r.URL.Query())
		if err != nil {
			return err
		}
		report, err := answer(ctx, q)
		if err != nil {
			return err
		}
		return httputils.WriteJSON(w, http.StatusOK, report)
	}
}

func readFlowQuery(v url.Values) (q types.FlowQuery, err error) {
	q = types.FlowQuery{From: v.Get("from"), To: v.Get("to"), Denied: apicore.IsTrue(v.Get("denied")), Local: apicore.IsTrue(v.Get("local")), Cursor: v.Get("cursor")}
	for key, t := range map[string]*time.Time{"since": &q.Since, "until": &q.Until} {
		if text := v.Get(key); text != "" {
			if *t, err = time.Parse(time.RFC3339, text); err != nil {
				return q, apicore.Invalid("%s=%q: want a time such as 2026-01-02T15:04:05Z", key, text)
			}
		}
	}
	if max(len(q.From), len(q.To)) > maxFlowName {
		return q, apicore.Invalid("from and to have at most %d bytes", maxFlowName)
	}
	return q, nil
}

// A cursor has the position of each node, as NODE:NUMBER with commas between.
func cursorEntry(nodeID string, position int64) string { return fmt.Sprintf("%s:%d", nodeID, position) }

// positionIn returns a node's position in a cursor, or 0.
func positionIn(cursor, nodeID string) int64 {
	if cursor == types.FlowsFromNow {
		return fromNow
	}
	for entry := range strings.SplitSeq(cursor, ",") {
		if number, ok := strings.CutPrefix(entry, nodeID+":"); ok {
			position, _ := strconv.ParseInt(number, 10, 64)
			return position
		}
	}
	return 0
}

// own returns the rows of this node.
func (a *flowAPI) own(ctx context.Context, q types.FlowQuery) (types.FlowReport, error) {
	r, next, err := a.backend.Flows(ctx, q, positionIn(q.Cursor, a.rm.Nodes.NodeID()))
	r.Cursor = cursorEntry(a.rm.Nodes.NodeID(), next)
	return r, err
}

// audited is like query, but marks the flows that the rules of audited services would deny. It also judges old flows,
// and the flows of nodes that do not support audits.
func (a *flowAPI) audited(ctx context.Context, q types.FlowQuery) (types.FlowReport, error) {
	rules, onlyDenied := a.rules(), q.Denied
	q.Denied = onlyDenied && !rules.HasAudits()
	r, err := a.query(ctx, q, rules)
	for i := range r.Flows {
		if f := &r.Flows[i]; rules.HasAudits() && f.ToKind == types.FlowService {
			f.WouldDeny = f.Verdict != types.VerdictDenied && wouldDeny(rules, f)
		}
	}
	if onlyDenied {
		r.Flows = slices.DeleteFunc(r.Flows, func(f types.Flow) bool { return f.Verdict != types.VerdictDenied && !f.WouldDeny })
	}
	return r, err
}

// wouldDeny reports whether the audited rules of a flow's server would deny its client.
func wouldDeny(rules *policy.Policy, f *types.Flow) bool {
	protocol := diagnose.ProtocolOf(f.Proto)
	if client, err := netip.ParseAddr(f.From); err == nil && len(f.Sources) == 0 {
		return f.FromKind == types.FlowOutside && rules.WouldDenyPublished(f.To, client, protocol, f.Port)
	}
	return slices.ContainsFunc(f.Sources, func(source string) bool { return rules.WouldDeny(f.To, source, protocol, f.Port) })
}

// query returns the flows of the swarm on a manager, and else those of this node.
func (a *flowAPI) query(ctx context.Context, q types.FlowQuery, rules *policy.Policy) (types.FlowReport, error) {
	sum := flowSum{query: q, rules: rules}
	others := make(chan []remote.Answer[types.FlowReport], 1)
	nodes := a.nodesToAsk(q, &sum)
	timeout := flowsTimeout
	if q.Cursor != "" {
		timeout = newFlowsTimeout
	}
	go func() {
		others <- remote.Ask[types.FlowReport](ctx, a.rm, nodes, url.URL{Path: flowsPath, RawQuery: q.Values().Encode()}, timeout, remote.MaxAnswer)
	}()
	own, err := a.own(ctx, q)
	if err != nil && len(nodes) == 0 {
		return own, err
	}
	self := remote.Answer[types.FlowReport]{ID: a.rm.Nodes.NodeID(), Value: &own, Err: err}
	for _, answer := range append(<-others, self) {
		sum.addNode(answer, q.Cursor)
	}
	return sum.report(), nil
}

// nodesToAsk returns the other nodes, if this one answers for the swarm.
func (a *flowAPI) nodesToAsk(q types.FlowQuery, sum *flowSum) []swarm.Node {
	if q.Local || !a.rm.IsManager() {
		return nil
	}
	nodes, err := a.rm.OtherNodes()
	if err != nil {
		sum.warn("only this node has answered, because it cannot list the others: " + err.Error())
	}
	sum.swarm = err == nil
	return nodes
}
