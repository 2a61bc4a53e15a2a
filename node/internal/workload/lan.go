package workload

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// This file tells the switch what a task may do on its networks, and warns of the packets that ovnd cannot carry.

const (
	// maxDropWarnings limits the warnings about such packets. A further one replaces the oldest.
	maxDropWarnings = 32
	// dropWarningTTL is how long a warning stays after the last packet. Under `ovnd test` all stay, for its report.
	dropWarningTTL = 5 * time.Minute
)

// setProfile has to follow each change of the task's interfaces or privileges.
func (n *taskNetwork) setProfile() {
	p := lan.Profile{NetAdmin: n.box.NetAdmin, Allowlist: n.ns.guard.Egress().Enforced()}
	for _, in := range n.interfaces.attached() {
		p.Multicast = p.Multicast || in.Multicast || in.Bridge
		p.Addrs = append(p.Addrs, in.Addrs...)
		if !overlay.IsLocalNetwork(in.NetworkID) {
			p.Overlays = append(p.Overlays, in.Addrs...)
		}
		if in.onIngress() && n.canSeeClients() {
			p.Ingress, p.ShowClient = in.addr(), n.target.showClient
		}
	}
	view := clientaddr.View{Subnets: p.Addrs}
	if bridge := n.interfaces.bridge(); n.hasGateway() {
		view.Gateway = netip.PrefixFrom(bridge.Gateway, bridge.Addrs[0].Bits())
	}
	n.target.view.Store(&view)
	n.ns.host.SetProfile(p)
}

// derivedAddrs returns the addresses that an interface on a bridge may get besides those that it was given.
func (in *networkInterface) derivedAddrs() []netip.Addr {
	switch {
	case !in.Bridge:
		return nil
	case len(in.attachment.Addrs) > 1:
		return []netip.Addr{ip6.LinkLocal(in.MAC)}
	}
	return []netip.Addr{ip6.LinkLocal(in.MAC), ip6.OnBridge(in.addr())}
}

// dropWarnings are the kinds of packets that the switch has kept dropping. They outlive their tasks, which often fail
// for that reason.
type dropWarnings struct {
	mu   sync.Mutex
	list []taskDrops // the oldest first
}

type taskDrops struct {
	*lan.Drops
	task string
}

// add logs and keeps a warning about a task.
func (w *dropWarnings) add(task *taskInfo, d *lan.Drops) {
	cause, remedy, _ := d.Explain(task.Name())
	go task.log.Warn("dropping packets that ovnd cannot carry", "task", task.Name(), "cause", cause, "remedy", remedy)
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.list) == maxDropWarnings {
		w.list = slices.Delete(w.list, 0, 1)
	}
	w.list = append(w.list, taskDrops{d, task.Name()})
}

// warnings returns those about recent packets, or all.
func (w *dropWarnings) warnings(all bool) (list []types.Warning) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, d := range w.list {
		cause, remedy, last := d.Explain(d.task)
		warning := types.Warning{Code: types.WarnUnsupportedTraffic, Level: types.LevelWarning, Cause: cause, Remedy: remedy}
		if (all || time.Since(last) < dropWarningTTL) && !slices.Contains(list, warning) { // a container may have restarted
			list = append(list, warning)
		}
	}
	return list
}
