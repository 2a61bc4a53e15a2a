package workload

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// naming returns when the own names of a service's task resolve, and its host name if that is a lasting one.
func (n *taskNetwork) naming(b *serviceBinding) (_ directory.Naming, hostname string) {
	switch {
	case b.StableSlots && strings.Contains(n.box.Hostname, n.info.spec.ID):
		return directory.NamedAlways, ""
	case b.StableSlots:
		return directory.NamedAlways, n.box.Hostname
	case n.state.wasReady():
		return directory.NamedWhenReady, ""
	case !n.info.hasHealthCheck() || slices.Contains(b.Aliases, directory.AliasEarly):
		return directory.NamedEarly, ""
	}
	return directory.NamedWhenReady, ""
}

const (
	// slotHostsTimeout limits awaitSlotHosts, because Docker's managers publish no host names.
	slotHostsTimeout  = time.Second
	slotHostsInterval = 20 * time.Millisecond
)

// awaitSlotHosts waits until the node knows the host names of a new task's peers. A task can arrive before gossip
// brings them, and its first queries would then go outside.
func (r *Runner) awaitSlotHosts(ctx context.Context, spec *model.Task) {
	ctx, cancel := context.WithTimeout(ctx, slotHostsTimeout)
	defer cancel()
	lacksHosts := func(on model.TaskNetwork) bool {
		snap := r.cfg.Overlay.Store.Load(on.Network.ID)
		return snap != nil && !snap.Ingress && !snap.IsSlotHost(strings.ToLower(spec.Hostname))
	}
	for spec.HasSlotHost && slices.ContainsFunc(spec.Networks, lacksHosts) {
		if !backoff.Sleep(ctx, slotHostsInterval) {
			r.log.Info("no manager has published the host names of a task's peers: queries for peers that are not running may go to outside name servers", "task", spec.Name)
			return
		}
	}
}

const (
	// nameWaitPatience is how long a task may fail its health check before it reports a [model.NameWait].
	nameWaitPatience = 5 * time.Second
	nameWaitInterval = time.Second
)

// A nameWait is a query that has failed only because a task is not healthy yet.
type nameWait struct {
	model.NameWait
	scope resolver.Scope // of the query
}

// watchQueries returns [resolver.Scope.Answered] for a starting task. It keeps one nameWait, and prefers one for the
// task's own service: each change is a write to the managers' store.
func (h *taskHealth) watchQueries(scope resolver.Scope) func(string, []netip.Addr) {
	return func(name string, addrs []netip.Addr) {
		if len(addrs) > 0 || h.info.spec.Health == nil || wakeup.Closed(h.healthy) {
			return
		}
		ep := h.overlay.Names.Meaning(scope, name).Starting
		if ep == nil || ep.ServiceName == "" {
			return
		}
		own := h.info.spec.ServiceName
		if last := h.nameWait.Load(); last == nil || last.Service != own && ep.ServiceName == own {
			h.nameWait.Store(&nameWait{model.NameWait{Name: name, Service: ep.ServiceName}, scope})
		}
	}
}

// describeNameWait returns the text of the task's nameWait, or "" if there is none or the name resolves by now.
func (h *taskHealth) describeNameWait() string {
	w := h.nameWait.Load()
	if w == nil || len(h.overlay.Names.Meaning(w.scope, w.Name).Addrs) > 0 {
		h.nameWait.CompareAndSwap(w, nil)
		return ""
	}
	return w.String()
}

// reportNameWaits reports the task's nameWait as its activity while its health check fails. stop reports it a last
// time, for the error of a task that fails sooner.
func (h *taskHealth) reportNameWaits(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for delay := nameWaitPatience; backoff.Sleep(ctx, delay); delay = nameWaitInterval {
			if last := h.last.Load(); last != nil && len(last.Log) > 0 {
				cluster.ReportActivity(ctx, h.describeNameWait())
			}
		}
		cluster.ReportActivity(ctx, h.describeNameWait())
	})
	return func() {
		cancel()
		wg.Wait()
	}
}
