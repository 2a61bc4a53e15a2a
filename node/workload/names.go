package workload

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/util/backoff"
)

// namingLocked returns when the own names of a service's task resolve, and its host name if that is a lasting one.
func (t *Task) namingLocked(b *serviceBinding) (_ directory.Naming, hostname string) {
	switch {
	case b.StableSlots && strings.Contains(t.box.Hostname, t.spec.ID):
		return directory.NamedAlways, ""
	case b.StableSlots:
		return directory.NamedAlways, t.box.Hostname
	case t.state.wasReady():
		return directory.NamedWhenReady, ""
	}
	if _, check := t.healthCheckLocked(); check == nil || slices.Contains(b.Aliases, directory.AliasEarly) {
		return directory.NamedEarly, ""
	}
	return directory.NamedWhenReady, ""
}

const (
	// slotHostsTimeout limits awaitSlotHosts, because Docker's managers and those of version 0.11 publish no host names.
	slotHostsTimeout  = time.Second
	slotHostsInterval = 20 * time.Millisecond
)

// awaitSlotHosts waits until the node knows the host names of a new task's peers. A task can arrive before gossip
// brings them, and its first queries would then go outside.
func (r *Runner) awaitSlotHosts(ctx context.Context, spec *cluster.Task) {
	ctx, cancel := context.WithTimeout(ctx, slotHostsTimeout)
	defer cancel()
	lacksHosts := func(on cluster.TaskNetwork) bool {
		snap := r.cfg.Overlay.Store.Load(on.Network.ID)
		return snap != nil && !snap.Ingress && !snap.IsSlotHost(strings.ToLower(spec.Hostname))
	}
	for spec.HasSlotHost && slices.ContainsFunc(spec.Networks, lacksHosts) {
		if !backoff.Sleep(ctx, slotHostsInterval) {
			r.log.Info("no manager has published the host names of a task's peers: queries for absent ones may go outside", "task", spec.Name)
			return
		}
	}
}
