package workload

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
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

// hostPorts are the ports of the machine that lead to a task. Task.mu guards them.
type hostPorts struct {
	info      *taskInfo
	net       *taskNetwork
	localhost *localhost.Ports           // see Runner.localhost
	addrs     func() []model.NetworkAddr // of the task, for ports at localhost; takes Task.mu

	list      []hostPort
	unreserve func() // releases the task's ports in ingress mode; nil: none
}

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
		t.ports.unreserve = release
		if !t.state.live() {
			t.ports.close()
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
	return t.ports.open(p)
}

// open serves the first free number of p.
func (hp *hostPorts) open(p Port) (err error) {
	for _, number := range hp.numbersFor(p) {
		port := hostPort{Protocol: p.Protocol, Target: p.Target, Published: number, hostIP: p.HostIP}
		if err = hp.forward(&port); err == nil {
			hp.list = append(hp.list, port)
			return nil
		}
	}
	return PortError{err}
}

// numbersFor returns the numbers of p in the order in which to try them. The fallback ports of others come last.
func (hp *hostPorts) numbersFor(p Port) []uint16 {
	var free, fallbacks []uint16
	for number := p.First; ; number++ {
		if hp.net.overlay.HostPorts.IsFallback(directory.Port{Protocol: p.Protocol, Published: number}) {
			fallbacks = append(fallbacks, number)
		} else {
			free = append(free, number)
		}
		if number >= p.Last {
			return append(free, fallbacks...)
		}
	}
}

// forward opens a port. Its connections do not need Task.mu, which is held when the port is closed.
func (hp *hostPorts) forward(p *hostPort) (err error) {
	if hp.localhost != nil {
		return hp.publishAtLocalhost(p)
	}
	local, port := hp.net.local, p.Port
	m, target := hp.net.membership, hp.net.target
	launched := !hp.net.state.isNew()
	dial := func(ctx context.Context, network string, client netip.AddrPort) (net.Conn, error) {
		if hp.info.bare {
			return local.dial(ctx, network, port, hp.info.clientSource(!client.Addr().IsLoopback()))
		}
		if launched { // a restored task gets its devices a moment after its ports were opened
			select {
			case <-target.plugged:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		return target.dialServer(ctx, m, port, target.viaGateway(m, client))
	}
	if p.forward, err = m.ForwardToBackend(target.ns.flows, target.backend, port, p.hostIP, dial); err == nil {
		p.Port = p.forward.Port()
		p.forward.SetSandbox(target.bridgeAddr)
	}
	return err
}

// reopenPorts serves the recorded ports of a restored task again, with the same numbers.
func (t *Task) reopenPorts() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.state.live() {
		return
	}
	for i := range t.ports.list {
		if err := t.ports.forward(&t.ports.list[i]); err != nil {
			t.log.Error("cannot publish a port of a restored task", "task", t.Name(), "error", err)
		}
	}
}

func (hp *hostPorts) close() {
	if hp.unreserve != nil {
		hp.unreserve()
		hp.unreserve = nil
	}
	for i, p := range hp.list {
		if p.forward != nil {
			hp.info.warn("close a published port", p.forward.Close())
			hp.list[i].forward = nil
		}
		if p.localhost != nil {
			p.localhost.Close()
			hp.list[i].localhost = nil
		}
	}
}

// Ports returns the ports of the machine that lead to the task.
func (t *Task) Ports() []model.ContainerPort {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ports.describe()
}

func (hp *hostPorts) describe() (list []model.ContainerPort) {
	for _, p := range hp.list {
		if p.forward != nil {
			p.hostIP = cmp.Or(p.forward.OnlyAt, p.hostIP)
		}
		list = append(list, model.ContainerPort{
			Protocol: p.Protocol.String(), Target: p.Target, Published: p.open().Published,
			HostIP: cmp.Or(p.hostIP, hp.net.membership.PublishAddr()),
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

// publishAtLocalhost is forward under `ovnd test`. The ports of services are opened by the manager,
// which learns their numbers from the tasks' status.
func (hp *hostPorts) publishAtLocalhost(p *hostPort) (err error) {
	if p.Protocol != directory.TCP && p.Protocol != directory.UDP {
		return fmt.Errorf("protocol %s is not supported: publish tcp or udp", p.Protocol)
	}
	if hp.info.owner == ownerService {
		p.Published = localhost.OrAnyNumber(p.Published)
		return nil
	}
	p.localhost, err = hp.localhost.Open(p.Port, p.hostIP, hp.addrs)
	if err == nil {
		p.Published = p.localhost.Number()
	}
	return err
}
