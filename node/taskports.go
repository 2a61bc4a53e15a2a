package node

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/node/overlay"
)

// reservePorts binds the published ports of a task on this node, so that a port
// that is taken is an error before the task starts.
func (t *taskRunner) reservePorts(ctx context.Context, m *overlay.Membership, st *sandboxState) error {
	var releases []func()
	var hostPorts []directory.Port
	var forwards []*netstack.PortForward
	task := &st.Task.Task
	if ports := ingressPorts(task); len(ports) > 0 {
		release, err := m.ReservePorts(ctx, ports)
		if err != nil {
			return err
		}
		releases = append(releases, release)
	}
	for _, p := range task.Ports {
		if !p.HostMode {
			continue
		}
		forward, release, err := t.forwardPort(m, st, p.Port, netip.Addr{})
		if err != nil {
			releaseAll(releases)
			return err
		}
		hostPorts, forwards, releases = append(hostPorts, forward.Port()), append(forwards, forward), append(releases, release)
	}
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	if st.ended() {
		releaseAll(releases)
		return overlay.ErrLeftSwarm
	}
	st.task.ports, st.task.forwards, st.Task.HostPorts = releases, forwards, hostPorts
	return nil
}

// openHostPorts returns the task's ports in host mode with the numbers at which they are
// open: another than the published one if this node may not bind that. The caller holds
// the mutex of sandboxes.
func (st *sandboxState) openHostPorts() []directory.Port {
	ports := slices.Clone(st.Task.HostPorts)
	for i := range ports {
		for _, f := range st.task.forwards {
			if f.Port() == ports[i] {
				ports[i].Published = f.Number()
				break
			}
		}
	}
	return ports
}

func releaseAll(releases []func()) {
	for _, release := range releases {
		release()
	}
}

// forwardPort serves a port that the task publishes in host mode. The forward must not need
// the mutex of sandboxes, which is held when the port is released.
func (t *taskRunner) forwardPort(m *overlay.Membership, st *sandboxState, p directory.Port, at netip.Addr) (*netstack.PortForward, func(), error) {
	forward, err := m.Forward(p, at, func(ctx context.Context, network string, client netip.AddrPort) (net.Conn, error) {
		if st.Spec.Bare {
			return st.Task.dialLocal(ctx, network, p)
		}
		to := st.task.hostModeAddr.Load()
		if to == nil {
			return nil, overlay.ErrNotConnected
		}
		return m.DialTask(ctx, network, client, to.networkID, netip.AddrPortFrom(to.addr, p.Target))
	})
	if err != nil {
		return nil, nil, err
	}
	return forward.PortForward, func() {
		if err := forward.Close(); err != nil {
			t.log.Warn("cannot close a published port", "task", st.Spec.Name, "error", err)
		}
	}, nil
}

// A taskAddr is an address of a task on one of its networks.
type taskAddr struct {
	networkID string
	addr      netip.Addr
}

// hostModeAddr returns the address to which a task's ports in host mode lead: on
// the gateway bridge or, if all networks are internal, on the first of these. It is
// nil if the task has no interface.
func (r *record) hostModeAddr() *taskAddr {
	var found *taskAddr
	for _, in := range r.interfaces {
		if in.attachment == nil || found == nil && !in.attachment.Network.Ingress {
			found = &taskAddr{in.NetworkID, in.Addrs[0].Addr()}
		}
	}
	return found
}

// restorePortsLocked serves the host-mode ports of a restored task again, with
// the same numbers.
func (t *taskRunner) restorePortsLocked(st *sandboxState) {
	for _, p := range st.Task.HostPorts {
		m := t.sandboxes.member
		forward, release, err := t.forwardPort(m, st, p, netip.Addr{})
		if err != nil {
			t.log.Error("cannot publish a port of a restored task", "task", st.Spec.Name, "error", err)
			continue
		}
		st.task.ports, st.task.forwards = append(st.task.ports, release), append(st.task.forwards, forward)
	}
}
