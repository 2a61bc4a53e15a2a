package node

import "context"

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
				n.log.Warn("the flow log loses its last seconds", "error", err)
			}
			if err := n.cfg.Moved(); err != nil {
				n.log.Error("cannot restart the node", "error", err)
			}
		}
	}
}
