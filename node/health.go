package node

import (
	"errors"
	"slices"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/proc/limits"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
)

// startTime is how long a new node reports no warnings to the managers: it is still connecting.
const startTime = 10 * time.Second

// warningsForManagers returns the warnings that `node ls` shows. It leaves out that no manager
// answers, which is outdated when a manager reads it.
func (n *Node) warningsForManagers() (lines []string) {
	m := n.current()
	if m == nil || time.Since(n.started) < startTime {
		return nil
	}
	warnings := n.withShortages(m.Warnings(), limits.Current())
	for _, w := range warnings {
		if w.Code == types.WarnNoManager || w.Code == types.WarnNoNetwork {
			return nil
		}
		lines = append(lines, w.String())
	}
	return lines
}

// Reconnect implements apicore.ReconnectBackend.
func (n *Node) Reconnect(req types.ReconnectRequest) error {
	var errs []error
	if req.Proxy != "" {
		errs = append(errs, httpconnect.SetProxy(req.Proxy, req.NoProxy))
	}
	if req.Manager != "" {
		errs = append(errs, n.cluster.SetEntry(req.Manager))
	}
	if req.JoinToken != "" {
		errs = append(errs, n.cluster.RenewCertificate(req.JoinToken))
	}
	if m := n.current(); m != nil {
		m.Reconnect()
	}
	return errors.Join(errs...)
}

// memberWarnings reports the managers that cannot keep stable slots, and the nodes that were refused.
func (n *Node) memberWarnings() []types.Warning {
	if n.cluster == nil { // a guest
		return nil
	}
	return slices.Concat(n.cluster.SlotWarnings(), n.cluster.VolumeWarnings(), n.cluster.RefusalWarnings())
}
