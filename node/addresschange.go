package node

import (
	"context"

	"github.com/ovnd/ovnd/api/types"
)

// watchAddress restarts the node in its process when its membership needs another address: a
// reachable machine has moved, or the verdict on its reachability has changed. It returns when ctx
// ends.
func (n *Node) watchAddress(ctx context.Context) error {
	if n.cfg.Moved == nil {
		return nil
	}
	for {
		n.mu.Lock()
		m, changed := n.membership, n.membershipChanged
		n.mu.Unlock()
		var restart <-chan string
		if m != nil {
			restart = m.Restart()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case reason := <-restart:
			n.log.Info("restarting the node", "reason", reason)
			if err := (flowBackend{n}).SaveFlows(ctx); err != nil {
				n.log.Warn("cannot save the last seconds of the flow log", "error", err)
			}
			if err := n.cfg.Moved(); err != nil {
				n.log.Error("cannot restart the node", "error", err)
			}
		}
	}
}

// addressWarnings says which address the node waits for. A worker works meanwhile, as one behind NAT does, and so
// does a laptop that is a swarm by itself.
func (n *Node) addressWarnings() []types.Warning {
	if n.cluster == nil { // a guest has none
		return nil
	}
	awaited, isNeeded := n.cluster.AwaitedAddr()
	if awaited == "" {
		return nil
	}
	level := types.LevelWarning
	if isNeeded {
		level = types.LevelError
	}
	return []types.Warning{{
		Code: types.WarnNoAddress, Level: level, Cause: "This machine does not have " + awaited,
		Remedy: `The node waits for that address. If the address is gone for good, run "ovnd down", and "ovnd up" with another address, such as --advertise-addr ADDR`,
	}}
}
