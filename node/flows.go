package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/flow/flowlog/flowrows"
	"github.com/ovnd/ovnd/internal/policy"
)

// flowSaveTimeout is how long a node that ends waits for the disk to take its flow log.
const flowSaveTimeout = 2 * time.Second

// openFlowLog prepares the flow log. One that is switched off counts nothing, but still answers and expires.
func (n *Node) openFlowLog() {
	n.flows = flowlog.New(statedir.FlowLog.In(n.dirs.RunDir), n.cfg.FlowRetention)
	if !n.cfg.NoFlowLog {
		n.overlay.Flows = n.flows
		n.overlay.Meters = flowlog.NewMeters(n.flows, filepath.Join(n.paths.RuntimeDir, "openers.json"))
	}
}

// policy returns the rules of services as this node knows them.
func (n *Node) policy() *policy.Policy {
	if m := n.current(); m != nil {
		return m.Rules().Policy()
	}
	return policy.New(policy.State{})
}

// flowBackend implements apiserver.FlowBackend.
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
	r.Flows = flowrows.Of(result.Rows)
	r.Warnings = b.warnings(result)
	return r, result.Cursor, nil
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
		return fmt.Errorf("cannot write the flow log: %w", ctx.Err())
	}
}
