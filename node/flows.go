package node

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"path/filepath"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flowlog"
	"github.com/ovnd/ovnd/internal/flowlog/meter"
	"github.com/ovnd/ovnd/internal/model/policy"
)

// flowSaveTimeout is how long a node that ends waits for the disk to take its flow log.
const flowSaveTimeout = 2 * time.Second

// openFlowLog prepares the flow log. One that is switched off counts nothing, but still answers and expires.
func (n *Node) openFlowLog() {
	n.flows = flowlog.New(filepath.Join(n.dirs.RunDir, "flow-log"), n.cfg.FlowRetention)
	if !n.cfg.NoFlowLog {
		n.overlay.Flows = n.flows
		n.overlay.Meters = meter.NewRegistry(n.flows, filepath.Join(n.paths.RuntimeDir, "openers.json"))
	}
}

// policy returns the rules of services as this node knows them.
func (n *Node) policy() *policy.Policy {
	if m := n.current(); m != nil {
		return m.Rules().Policy()
	}
	return policy.New(policy.State{})
}

// flowBackend implements api.FlowBackend.
type flowBackend struct{ node *Node }

func (b flowBackend) Flows(ctx context.Context, q types.FlowQuery, after int64) (r types.FlowReport, next int64, err error) {
	filter := flowlog.Filter{From: q.From, To: q.To, Denied: q.Denied}
	var result flowlog.Result
	if q.Cursor != "" {
		result = b.node.flows.After(after, filter)
	} else {
		filter.Since, filter.Until = q.Since, q.Until
		if result, err = b.node.flows.Query(ctx, filter); err != nil {
			return r, 0, fmt.Errorf("cannot read the flow log: %w", err)
		}
	}
	r.Flows = make([]types.Flow, 0, len(result.Rows))
	says := informative(maps.Keys(result.Rows))
	for k, c := range result.Rows {
		if says(k) {
			r.Flows = append(r.Flows, flowOf(k, c))
		}
	}
	r.Warnings = b.warnings(result)
	return r, result.Cursor, nil
}

// informative returns a filter that leaves out the DNS questions which add nothing to the other rows: answered ones if
// a connection has followed, and those without records if another type has had some.
func informative(rows iter.Seq[flowlog.Key]) func(flowlog.Key) bool {
	type ends struct{ from, to flowlog.Party }
	connected, resolved := make(map[ends]bool), make(map[ends]bool)
	for k := range rows {
		if k.To.Kind == flowlog.Outside && k.Protocol != 0 {
			connected[ends{k.From, k.To}] = true
		} else if k.To.Kind == flowlog.Outside && k.Verdict == flowlog.OK {
			resolved[ends{k.From, k.To}] = true
		}
	}
	return func(k flowlog.Key) bool {
		e := ends{k.From, k.To}
		if k.Note == flowlog.NoData {
			return !connected[e] && !resolved[e]
		}
		return k.Protocol != 0 || k.Verdict != flowlog.OK || !connected[e]
	}
}

func flowOf(k flowlog.Key, c *flowlog.Counts) types.Flow {
	f := types.Flow{
		From: k.From.String(), To: k.To.String(), Port: k.Port, Verdict: k.Verdict.String(),
		Connections: c.Connections, Bytes: c.Bytes, First: time.Unix(c.First, 0).UTC(), Last: time.Unix(c.Last, 0).UTC(),
		FromKind: k.From.Kind.String(), ToKind: k.To.Kind.String(), Origin: k.Origin,
		OpenerUnknown: k.Note == flowlog.OpenerUnknown, Probe: k.Note == flowlog.Probe,
	}
	switch k.Protocol {
	case encap.ProtocolTCP:
		f.Proto = "tcp"
	case encap.ProtocolUDP:
		f.Proto = "udp"
	}
	if k.Source != "" && k.Note == flowlog.NoNote {
		f.Sources = []string{k.Source}
	}
	return f
}

func (b flowBackend) warnings(r flowlog.Result) (list []string) {
	if b.node.cfg.NoFlowLog {
		list = append(list, `its flow log is off: "ovnd down" and "ovnd up --no-flow-log=false" switch it on`)
	}
	if r.Omitted > 0 {
		list = append(list, fmt.Sprintf("%d connections are left out, because there were too many different ones", r.Omitted))
	}
	if r.Damaged > 0 {
		list = append(list, fmt.Sprintf("%d damaged files of its flow log are left out, each of a minute or an hour", r.Damaged))
	}
	if r.Gap {
		list = append(list, "connections are left out, because the reader fell behind")
	}
	return list
}

func (b flowBackend) SaveFlows(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, flowSaveTimeout)
	defer cancel()
	saved := make(chan error, 1)
	go func() { saved <- errors.Join(b.node.overlay.Meters.HandOver(), b.node.flows.Save()) }()
	select {
	case err := <-saved:
		return err
	case <-ctx.Done():
		return fmt.Errorf("the disk does not take the flow log: %w", ctx.Err())
	}
}

// A currentPolicy gives the API the rules of services.
type currentPolicy func() *policy.Policy

func (f currentPolicy) Current() *policy.Policy { return f() }
