package workload

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"syscall"

	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/workload/localhost"
)

// A Port is a port of the machine that leads to one task.
type Port struct {
	Protocol directory.Protocol
	Target   uint16
	// The task gets the first free port from First to Last. Zero means any free port.
	First, Last uint16
	HostIP      netip.Addr // unspecified or zero: the addresses of all published ports
}

// A PortError reports that a task cannot have a port of the machine.
type PortError struct{ error }

// Unwrap returns the cause.
func (e PortError) Unwrap() error { return e.error }

// A hostPort is a Port with the number that was chosen.
type hostPort struct {
	directory.Port
	hostIP    netip.Addr
	forward   *overlay.Forward // nil: closed
	localhost *localhost.Port  // replaces forward under `ovnd test`
}

// open returns the port with the number at which it is open: another than the published one
// if this node may not bind that.
func (p hostPort) open() directory.Port {
	if p.forward != nil {
		p.Published = p.forward.Number()
	}
	return p.Port
}

// LowestPort returns the lowest port that tasks can publish, or 0 if they can publish all.
func (r *Runner) LowestPort() uint16 {
	if r.localhost != nil {
		return 0
	}
	return cluster.LowestPort()
}

// openPorts binds the published ports of a task on this node, so that a port that is taken is
// an error before the task starts.
func (t *Task) openPorts(ctx context.Context, ports []Port) error {
	if ingress := ingressPorts(t.spec); len(ingress) > 0 {
		release, err := t.currentMembership().ReservePorts(ctx, ingress)
		if err != nil {
			return err
		}
		t.mu.Lock()
		t.unreserve = release
		if !t.state.live() {
			t.closePortsLocked()
		}
		t.mu.Unlock()
	}
	for _, p := range ports {
		if err := t.OpenPort(p); err != nil {
			return err
		}
	}
	return nil
}

// OpenPort serves a port of the machine until the task ends. If none of the wanted ports is
// free, the error is a PortError.
func (t *Task) OpenPort(p Port) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.state.live() {
		return overlay.ErrLeftSwarm
	}
	var err error
	for _, number := range t.numbersFor(p) {
		port := hostPort{Protocol: p.Protocol, Target: p.Target, Published: number, hostIP: p.HostIP}
		if err = t.forwardLocked(&port); err == nil {
			t.ports = append(t.ports, port)
			return nil
		}
	}
	return PortError{err}
}

// numbersFor returns the numbers of p in the order in which to try them. The fallback ports of others come last.
func (t *Task) numbersFor(p Port) []uint16 {
	var free, fallbacks []uint16
	for number := p.First; ; number++ {
		if t.runner.cfg.Overlay.HostPorts.IsFallback(directory.Port{Protocol: p.Protocol, Published: number}) {
			fallbacks = append(fallbacks, number)
		} else {
			free = append(free, number)
		}
		if number >= p.Last {
			return append(free, fallbacks...)
		}
	}
}

// forwardLocked opens a port. Its connections do not need the mutex, which is held when the
// port is closed.
func (t *Task) forwardLocked(p *hostPort) (err error) {
	if t.runner.localhost != nil {
		return t.publishAtLocalhostLocked(p)
	}
	local, port := t.local, p.Port
	m := t.membership
	launched := !t.state.isNew()
	p.forward, err = m.ForwardToBackend(t.flows, t.backend, port, p.hostIP, func(ctx context.Context, network string, client netip.AddrPort) (net.Conn, error) {
		if t.bare {
			return local.dial(ctx, network, port, t.clientSource(!client.Addr().IsLoopback()))
		}
		if launched { // a restored task gets its devices a moment after its ports were opened
			select {
			case <-t.plugged:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		return t.dialServer(ctx, m, port, t.viaGateway(m, client))
	})
	if err == nil {
		p.Port = p.forward.Port()
		p.forward.SetSandbox(t.bridgeAddr)
	}
	return err
}

// bridgeAddr returns the address that the gateway sees for the task, or the zero Addr.
func (t *Task) bridgeAddr() (addr netip.Addr) {
	if to := t.hostAddr.Load(); to != nil && to.networkID == overlay.BridgeID {
		addr = to.addr
	}
	return addr
}

// dialServer connects a client of a published port to the task, which sees the client's address if the gateway can
// show it.
func (t *Task) dialServer(ctx context.Context, m *overlay.Membership, port directory.Port, client netip.AddrPort) (net.Conn, error) {
	to := t.hostAddr.Load()
	if to == nil {
		return nil, overlay.ErrNotConnected
	}
	addr := t.addrFor(client.Addr(), to, port)
	return m.DialTask(ctx, port.Protocol.String(), client, to.networkID, netip.AddrPortFrom(addr, port.Target))
}

// dialerFor returns dialServer for the ports of the routing mesh. The caller holds t.mu.
func (t *Task) dialerFor(m *overlay.Membership) netstack.TaskDialer {
	exit := cmp.Or(t.interfaces.exit(), t.interfaces.bridge()).addr() //lockcheck:ignore announceLocked is the only caller
	return func(ctx context.Context, protocol directory.Protocol, target uint16, client netip.AddrPort) (net.Conn, error) {
		port := directory.Port{Protocol: protocol, Target: target}
		if t.keepsClients.Load() {
			shown := netip.AddrPortFrom(t.shownAddr(client.Addr().Unmap()), client.Port())
			if protocol != directory.TCP || !t.mayBypassNAT(m, exit, shown) {
				return nil, syscall.ECONNREFUSED // the balancer then names the client in its packets
			}
			return t.dialServer(ctx, m, port, shown)
		}
		if protocol == directory.UDP && t.missesUDP(netip.AddrPortFrom(exit, target)) {
			return nil, errBoundToOverlay
		}
		return t.dialServer(ctx, m, port, t.viaGateway(m, client))
	}
}

// mayBypassNAT reports whether the gateway can show a TCP client as the NAT of ovnd.client-address=keep would. The task's end
// has to differ, because the client may use the same port for a connection via another node. So exit must not be the
// task's address on an overlay.
func (t *Task) mayBypassNAT(m *overlay.Membership, exit netip.Addr, shown netip.AddrPort) bool {
	return shown.Addr().Is4() && (clientaddr.IsStandIn(shown.Addr()) || isRouted(m, shown)) && !t.view.Load().OnNetwork(exit)
}

// reopenPorts serves the recorded ports of a restored task again, with the same numbers.
func (t *Task) reopenPorts() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.state.live() {
		return
	}
	for i := range t.ports {
		if err := t.forwardLocked(&t.ports[i]); err != nil {
			t.runner.log.Error("cannot publish a port of a restored task", "task", t.Name(), "error", err)
		}
	}
}

func (t *Task) closePortsLocked() {
	if t.unreserve != nil {
		t.unreserve()
		t.unreserve = nil
	}
	for i, p := range t.ports {
		if p.forward != nil {
			t.warn("close a published port", p.forward.Close())
			t.ports[i].forward = nil
		}
		if p.localhost != nil {
			p.localhost.Close()
			t.ports[i].localhost = nil
		}
	}
}

// Ports returns the ports of the machine that lead to the task.
func (t *Task) Ports() []model.ContainerPort {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.portsLocked()
}

func (t *Task) portsLocked() (list []model.ContainerPort) {
	for _, p := range t.ports {
		if p.forward != nil {
			p.hostIP = cmp.Or(p.forward.OnlyAt, p.hostIP)
		}
		list = append(list, model.ContainerPort{
			Protocol: p.Protocol.String(), Target: p.Target, Published: p.open().Published, HostIP: cmp.Or(p.hostIP, t.membership.PublishAddr()),
		})
	}
	return list
}

// ingressPorts returns the ports that a task's service publishes on every node.
func ingressPorts(task *model.Task) []directory.Port {
	var ports []directory.Port
	for _, p := range task.Ports {
		if !p.HostMode {
			ports = append(ports, p.Port)
		}
	}
	if len(ports) > directory.MaxLegacyPorts { // in a smaller service the order decides which port Docker's nodes reach
		directory.SortPorts(ports)
	}
	return ports
}
