package workload

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// A TCP connection that cannot survive a change of the task's network gets a reset at both ends. Otherwise an end that
// only waits for data would hang.

const (
	// abortTimeout limits the wait for the end of aborted connections.
	abortTimeout = 2 * time.Second
	// The time between two rounds of their probes doubles. Linux answers a socket's probes at most twice a second.
	firstAbortWait = 2 * time.Millisecond
	lastAbortWait  = 250 * time.Millisecond
	// probePause precedes the second probe after a change. By then the other tasks of a restarted node are back.
	probePause = 3 * time.Second
)

// restartRounds are the times of the probes after another node's restart. That node may need some seconds to answer at
// its addresses, and gossip keeps those that it has given up for five.
var restartRounds = [...]time.Duration{time.Second, 3 * time.Second, 7 * time.Second, 15 * time.Second}

// abortConnections resets the task's TCP connections whose addresses match, and refuses new ones until done is called.
func (ns *namespace) abortConnections(m *overlay.Membership, match func(local, remote netip.Addr) bool) (done func()) {
	done = ns.host.Abort(match)
	m.ReviewConnections()
	ctx, cancel := context.WithTimeout(context.Background(), abortTimeout)
	defer cancel()
	wait := backoff.New(firstAbortWait, lastAbortWait)
	for attempt := 0; ; attempt++ {
		flows, _ := connectionsOf(ns.pid(), notIn(unix.BPF_TCP_TIME_WAIT)) // the task may have ended
		flows = slices.DeleteFunc(flows, func(f flowtrack.Flow) bool { return !match(f.Local.Addr(), f.Remote.Addr()) })
		if m.Switch().ProbeConnections(ctx, ns.host, flows, attempt) == 0 || !wait.Wait(ctx) {
			return done
		}
	}
}

// abortLostIPv6 is abortConnections for the ULAs and the default route of IPv6 that assignRoutes has taken away.
func (n *taskNetwork) abortLostIPv6() (done func()) {
	var subnets, unrouted []netip.Prefix
	for _, in := range n.interfaces {
		if subnets = append(subnets, in.Addrs...); in.Gateway6.IsValid() {
			unrouted = append(unrouted, in.Addrs[1])
		}
	}
	device := cmp.Or(n.interfaces.exit(), n.interfaces.bridge())
	if len(device.Routes6) > 0 || !device.Gateway6.IsValid() && len(device.Addrs) > 1 {
		unrouted = nil
	}
	return n.ns.abortConnections(n.membership, func(local, remote netip.Addr) bool {
		isLocal, hasRemote := func(p netip.Prefix) bool { return p.Addr() == local }, func(p netip.Prefix) bool { return p.Contains(remote) }
		if ip6.IsOnBridge(local) {
			return !slices.ContainsFunc(subnets, isLocal)
		}
		return slices.ContainsFunc(unrouted, isLocal) && !slices.ContainsFunc(subnets, hasRemote)
	})
}

// probeConnections gets resets for the idle connections whose other end has gone: the gateway and the balancers forget
// theirs when the node restarts. The answers also tell the gateway's NAT the present way of each connection.
func (t *Task) probeConnections() {
	ctx, cancel := context.WithTimeout(context.Background(), probePause+abortTimeout)
	defer cancel()
	probe := func(attempt int) int {
		flows := t.ns.probeableConnections()
		return t.currentMembership().Switch().ProbeConnections(ctx, t.ns.host, flows, attempt)
	}
	if probe(0) > 0 && backoff.Sleep(ctx, probePause) && !t.hasEnded() {
		probe(1)
	}
}

// ResetForgotten gets resets for the idle connections that another node's process held before its restart: those of its
// balancers, proxies and programs without TUN. It does not block.
func (r *Runner) ResetForgotten(before *directory.Snapshot, vtep netip.Addr) {
	for _, delay := range restartRounds {
		time.AfterFunc(delay, func() {
			now := r.cfg.Overlay.Store.Load(before.ID)
			for _, t := range r.all() {
				t.mu.Lock()
				m, isAffected := t.net.membership, now != nil && t.net.hasDeviceOn(now.ID)
				t.mu.Unlock()
				if isAffected {
					t.ns.resetForgotten(m, before, now, vtep)
				}
			}
		})
	}
}

func (n *taskNetwork) hasDeviceOn(networkID string) bool {
	isOn := func(in *networkInterface) bool { return in.NetworkID == networkID }
	return n.state.live() && !n.info.bare && slices.ContainsFunc(n.interfaces.attached(), isOn)
}

// resetForgotten is one round for one task. A probe does no harm to a connection that is alive.
func (ns *namespace) resetForgotten(m *overlay.Membership, before, now *directory.Snapshot, vtep netip.Addr) {
	flows := slices.DeleteFunc(ns.probeableConnections(), func(f flowtrack.Flow) bool {
		ep := now.Endpoints.At(f.Remote.Addr()) // a VIP or a client of a published port may stand for any node
		return ep != nil && ep.VTEP != vtep
	})
	ctx, cancel := context.WithTimeout(context.Background(), abortTimeout)
	defer cancel()
	m.Switch().ProbeConnections(ctx, ns.host, flows, 0)

	// The new process has another address for its proxy, so nobody answers at the old one.
	isOldProxy := func(_, remote netip.Addr) bool {
		ep := before.Endpoints.At(remote)
		return ep != nil && ep.VTEP == vtep && ep.ServiceID == "" && strings.HasPrefix(ep.Name, directory.ProxyPrefix) &&
			now.Endpoints.At(remote) == nil
	}
	if slices.ContainsFunc(flows, func(f flowtrack.Flow) bool { return isOldProxy(f.Local.Addr(), f.Remote.Addr()) }) {
		ns.abortConnections(m, isOldProxy)()
	}
}

// onLink returns a function that reports whether an address is in a subnet of an interface, or is one that it derives.
func (t *Task) onLink(in *networkInterface) func(netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	subnets, derived := in.portAddrs(), in.derivedAddrs()
	return func(a netip.Addr) bool {
		contains := func(p netip.Prefix) bool { return p.Contains(a) || p.Contains(ip6.BridgeAddr(a)) }
		return slices.ContainsFunc(subnets, contains) || slices.Contains(derived, a)
	}
}
