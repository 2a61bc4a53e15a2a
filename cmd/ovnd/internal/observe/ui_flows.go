package observe

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// uiFlowAge is how much history the page begins with, and how long it keeps a silent flow.
	uiFlowAge = time.Hour
	// maxUIFlows limits the flows in memory.
	maxUIFlows = 10_000
	// rateReports is the number of reports over which rates are averaged.
	rateReports = 5
	// cursorLife is how long a cursor is used. Nodes accept it for a minute.
	cursorLife = 50 * time.Second
	// warningLife is how long a report's warnings outlast it, so that the user can read them.
	warningLife = 10 * time.Second
	// flowRetryInterval is the pause after a failed query.
	flowRetryInterval = 5 * time.Second
)

type flowKey struct {
	from, fromKind, to, toKind, proto, verdict string
	port                                       uint16
	openerUnknown                              bool
	missing                                    string // a host may have addresses that a list allows, and others
}

func keyOfFlow(f *types.Flow) flowKey {
	return flowKey{f.From, f.FromKind, f.To, f.ToKind, f.Proto, f.Verdict, f.Port, f.OpenerUnknown, strings.Join(f.Missing, ",")}
}

// A flowSample has the flows of the time between two reports.
type flowSample struct {
	flows    []types.Flow
	duration time.Duration
}

// expiringWarnings are warnings with the time at which the page stops showing them.
type expiringWarnings struct {
	texts []string
	until time.Time
}

// A flowTable sums up the recent flows for the page. The zero value is empty.
type flowTable struct {
	mu      sync.Mutex
	flows   map[flowKey]*types.Flow
	samples []flowSample // oldest first
	since   time.Time
	updated time.Time
	swarm   bool   // the last report had all nodes
	foreign bool   // some report had, so there may be flows without an end on this node
	failure string // of the last query
	// The warnings of the history, of later reports, and about maxUIFlows.
	ofHistory, ofReport, ofLimit expiringWarnings
}

// follow loads the history and then adds new flows, until ctx ends.
func (t *flowTable) follow(ctx context.Context, api *ovnd.Client) {
	var cursor string
	var answered time.Time
	for pause := time.Duration(0); backoff.Sleep(ctx, pause); {
		q := types.FlowQuery{Cursor: cursor}
		if time.Since(answered) > cursorLife {
			q = types.FlowQuery{Since: time.Now().Add(-uiFlowAge)}
		}
		report, err := api.Flows(ctx, q)
		if err != nil {
			t.fail(cli.WithoutDaemon(explainNoFlows(ctx, api, err)))
			pause = flowRetryInterval
			continue
		}
		answered = time.Now().Round(0) // the wall clock also counts the time in which a laptop sleeps
		if q.Since.IsZero() {
			t.add(report, answered)
		} else {
			t.reset(report, q.Since, answered)
		}
		cursor, pause = report.Cursor, followInterval
	}
}

// fail records why the flows are old or missing.
func (t *flowTable) fail(reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failure, t.samples = reason, nil
}

// reset replaces all flows with the history that begins at since.
func (t *flowTable) reset(history types.FlowReport, since, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.flows = make(map[flowKey]*types.Flow)
	t.samples = nil
	t.since = since
	t.foreign = false
	t.ofHistory = expiringWarnings{history.Warnings, now.Add(uiFlowAge)}
	t.mergeLocked(history, now)
}

// add adds the flows that were counted since the previous report.
func (t *flowTable) add(report types.FlowReport, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.samples = append(t.samples, flowSample{report.Flows, now.Sub(t.updated)})
	t.samples = slices.Delete(t.samples, 0, max(len(t.samples)-rateReports, 0))
	if len(report.Warnings) > 0 {
		t.ofReport = expiringWarnings{report.Warnings, now.Add(warningLife)}
	}
	t.mergeLocked(report, now)
}

func (t *flowTable) mergeLocked(report types.FlowReport, now time.Time) {
	t.updated, t.swarm = now, report.Swarm
	t.foreign = t.foreign || report.Swarm
	t.failure = ""
	for _, f := range report.Flows {
		if f.Probe {
			continue
		}
		sum := t.flows[keyOfFlow(&f)]
		if sum == nil {
			if f.Verdict != types.VerdictDenied && !f.WouldDeny {
				f.Sources = nil // only remedies need them
			}
			t.flows[keyOfFlow(&f)] = &f
			continue
		}
		sum.Connections += f.Connections
		sum.Bytes += f.Bytes
		sum.WouldDeny, sum.Hosts = f.WouldDeny, f.Hosts // by the newest rules
		if f.Last.After(sum.Last) {
			sum.Last = f.Last
		}
	}
	t.expireLocked(now)
}

// expireLocked forgets silent flows, and the least important ones beyond maxUIFlows.
func (t *flowTable) expireLocked(now time.Time) {
	maps.DeleteFunc(t.flows, func(_ flowKey, f *types.Flow) bool { return now.Sub(f.Last) > uiFlowAge })
	if len(t.flows) <= maxUIFlows {
		return
	}
	for _, f := range slices.SortedFunc(maps.Values(t.flows), compareImportance)[maxUIFlows:] {
		delete(t.flows, keyOfFlow(f))
	}
	text := fmt.Sprintf(`the page keeps %d flows and has left out older ones: "ovnd flows" lists them`, maxUIFlows)
	t.ofLimit = expiringWarnings{[]string{text}, now.Add(uiFlowAge)}
}

// compareImportance puts flows within the swarm first, so that a scan from outside cannot displace them, and then
// the newest.
func compareImportance(a, b *types.Flow) int {
	switch {
	case hasOutsideEnd(a) == hasOutsideEnd(b):
		return b.Last.Compare(a.Last)
	case hasOutsideEnd(a):
		return 1
	}
	return -1
}

func hasOutsideEnd(f *types.Flow) bool {
	return f.FromKind == types.FlowOutside || f.ToKind == types.FlowOutside
}

// graph returns the current edges. st and facts say whether their ways are sealed.
func (t *flowTable) graph(st *ui.State, facts swarmFacts) *ui.Graph {
	t.mu.Lock()
	defer t.mu.Unlock()
	g := &ui.Graph{Since: t.since, Swarm: t.swarm, Warnings: t.warningsLocked()}
	rates := t.ratesLocked()
	flows := make([]ui.Flow, 0, len(t.flows))
	for key, f := range t.flows {
		flows = append(flows, ui.Flow{Flow: *f, Rates: rates[key]})
	}
	g.Parties, g.Edges = edgesOf(flows, sealingOfFlows(st, facts, t.foreign))
	addRules(g, facts.services)
	return g
}

func (t *flowTable) ratesLocked() map[flowKey]ui.Rates {
	var seconds float64
	for _, s := range t.samples {
		seconds += s.duration.Seconds()
	}
	if seconds <= 0 {
		return nil
	}
	rates := make(map[flowKey]ui.Rates)
	for _, s := range t.samples {
		for _, f := range s.flows {
			r := rates[keyOfFlow(&f)]
			r.ByteRate += float64(f.Bytes) / seconds
			r.ConnectionRate += float64(f.Connections) / seconds
			rates[keyOfFlow(&f)] = r
		}
	}
	return rates
}

func (t *flowTable) warningsLocked() (list []string) {
	if t.failure != "" {
		list = append(list, t.failure)
	}
	for _, w := range []expiringWarnings{t.ofHistory, t.ofReport, t.ofLimit} {
		if t.updated.Before(w.until) {
			list = append(list, w.texts...)
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}
