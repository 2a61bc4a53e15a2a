package overlay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// ingressTimeout is how long a task waits until the swarm has given this node
// its address on the ingress network.
const ingressTimeout = 10 * time.Second

// loopbacks are the addresses at which only the machine's own programs reach a port.
var loopbacks = []netip.Addr{loopback, netip.IPv6Loopback()}

// publishAddrs returns the machine's addresses at which this node serves published
// ports, its own first. With all it serves them at every other address, too.
func (o *Overlay) publishAddrs() (addrs []netip.Addr, all bool) {
	if len(o.cfg.PublishAddrs) > 0 {
		return o.cfg.PublishAddrs, false
	}
	_, advertise, _ := o.Swarm.Addrs()
	own := o.gossipBind(advertise.Addr())
	addrs = []netip.Addr{own}
	for _, loopback := range loopbacks {
		if loopback != own && !own.IsUnspecified() {
			addrs = append(addrs, loopback)
		}
	}
	return addrs, !own.IsLoopback()
}

// keepsMeshOnLoopback reports whether a node with a VTEP serves the routing mesh only to its own machine. The mesh leads
// to the tasks of all nodes, past the firewalls of their machines, and a worker behind NAT may be a laptop in any Wi-Fi.
// A worker that no manager has measured yet roams too, and it restarts when the verdict changes (reachability.go).
func (o *Overlay) keepsMeshOnLoopback(vtep netip.Addr) bool {
	return len(o.cfg.PublishAddrs) == 0 && encap.IsNodeAddr(vtep) && o.Swarm.HasWorkerRole()
}

// meshAddrs is like [Overlay.publishAddrs] for the ports of the routing mesh.
func (n *networks) meshAddrs() (addrs []netip.Addr, all bool) {
	if n.meshOnLoopback {
		return loopbacks, false
	}
	return n.publish, n.publishAll
}

// PublishesEverywhere reports whether a member serves published ports at all addresses of its machine.
func (o *Overlay) PublishesEverywhere() bool {
	_, all := o.publishAddrs()
	return all
}

// waitIngress returns the server of published ports, once the swarm has given
// this node an address on the ingress network.
func (n *networks) waitIngress(ctx context.Context) (*netstack.Ingress, error) {
	ctx, cancel := context.WithTimeout(ctx, ingressTimeout)
	defer cancel()
	for {
		if in := n.ingress(); in != nil {
			return in, nil
		}
		if !backoff.Sleep(ctx, 20*time.Millisecond) {
			return nil, errors.New("the swarm has given this node no address on the ingress network")
		}
	}
}

// CheckPorts returns an error if this node cannot publish the ports in ingress mode.
func (m *Membership) CheckPorts(ports []directory.Port) error {
	in := m.ingress()
	if in == nil {
		return nil
	}
	// A try would move the owner of a fallback port, although the request may still be refused.
	release, err := in.Reserve(slices.DeleteFunc(slices.Clone(ports), m.hostPorts.IsFallback))
	if err == nil {
		release()
	}
	return err
}

// ReservePorts binds ports in ingress mode until release is called.
func (m *Membership) ReservePorts(ctx context.Context, ports []directory.Port) (release func(), err error) {
	if m.noIngress {
		return func() {}, nil
	}
	ingress, err := m.waitIngress(ctx)
	if err != nil {
		return nil, err
	}
	return ingress.Reserve(ports)
}

// PublishAddr returns the first address at which this node serves published ports.
func (m *Membership) PublishAddr() netip.Addr { return m.publish[0] }

// SetTaskDialer lets published ports show their clients to the task with an endpoint. nil ends that.
func (m *Membership) SetTaskDialer(endpointID string, dial netstack.TaskDialer) {
	if dial == nil {
		m.taskDialers.Delete(endpointID)
	} else {
		m.taskDialers.Store(endpointID, dial)
	}
}

func (n *networks) taskDialer(endpointID string) netstack.TaskDialer {
	value, _ := n.taskDialers.Load(endpointID)
	dial, _ := value.(netstack.TaskDialer)
	return dial
}

// A Forward is a port of the machine that leads to one task.
type Forward struct {
	*netstack.PortForward
	OnlyAt netip.Addr // the first of its addresses; zero if it has all of the machine
	stop   func()
}

// A DialFunc connects a client outside to a task.
type DialFunc = func(ctx context.Context, network string, client netip.AddrPort) (net.Conn, error)

// ForwardToBackend serves a port of a task at an address of the machine. If the address is unspecified or zero,
// it uses those of all published ports. backend describes the task, and must not block. The rules of its service
// apply, if it has one.
func (m *Membership) ForwardToBackend(task *flowlog.Owner, backend func() clientaddr.Backend, p directory.Port, at netip.Addr, dial DialFunc) (*Forward, error) {
	addrs, all := m.publish, m.publishAll
	if at.IsValid() && !at.IsUnspecified() {
		addrs, all = []netip.Addr{at}, false
	}
	cfg := netstack.PortForwardConfig{
		Addrs: addrs, AllAddrs: all, MachineOnly: at.IsLoopback(), Port: p, Node: m.hostname, Log: m.log, Drops: m.drops,
		ReleaseUDPPort: m.sw.ReleaseUDPPort, HostPorts: m.hostPorts, DialFrom: dial,
		Flows: m.flows, Task: func() flowlog.Party { return task.Identity().Party },
	}
	if serviceID := backend().ServiceID; serviceID != "" {
		cfg.Rules, cfg.ServiceID, cfg.Backend = m.rules, serviceID, backend
	}
	f, err := netstack.NewPortForward(cfg)
	if err != nil {
		return nil, err
	}
	var onlyAt netip.Addr
	if !all && len(addrs) > 0 {
		onlyAt = addrs[0]
	}
	return &Forward{f, onlyAt, sync.OnceFunc(f.Start())}, nil
}

// Close closes the port and its connections.
func (f *Forward) Close() error {
	return subsystem.Start(context.Background(), fmt.Sprintf("port %d", f.Port().Published), func(context.Context) error {
		f.stop()
		return nil
	}).Stop(stackTimeout)
}

// ErrNotConnected reports that a task has no interface for a connection.
var ErrNotConnected = errors.New("the task is not on its networks")

// DialTask connects a client outside to a task's address on a network.
func (m *Membership) DialTask(ctx context.Context, network string, client netip.AddrPort, networkID string, to netip.AddrPort) (net.Conn, error) {
	if networkID == BridgeID {
		return m.bridge.DialFrom(ctx, network, client, to)
	}
	b := m.BalancerOf(networkID)
	if b == nil {
		return nil, ErrNotConnected
	}
	return b.DialContext(ctx, network, to)
}
