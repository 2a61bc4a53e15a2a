package overlay

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// stackTimeout is how long a network stack may take to stop.
const stackTimeout = 3 * time.Second

// A stackWire carries packets from a network stack to the switch. It drops packets
// that the stack sends before connect.
type stackWire struct {
	port atomic.Pointer[dataplane.StackPort]
}

func (w *stackWire) send(frames [][]byte) {
	if p := w.port.Load(); p != nil {
		p.Inject(frames)
	}
}

// sendCopy passes an uplink's copy of a multicast or broadcast packet to the port with the address to.
func (w *stackWire) sendCopy(to netip.Addr, frame []byte) {
	if p := w.port.Load(); p != nil {
		p.InjectCopy(to, frame)
	}
}

// connect connects the stack to a new port of the switch.
func (w *stackWire) connect(sw *dataplane.Switch, cfg dataplane.StackPortConfig) error {
	p, err := sw.AddStackPort(cfg)
	if err != nil {
		return err
	}
	w.port.Store(p)
	return nil
}

func (w *stackWire) close() error {
	if p := w.port.Swap(nil); p != nil {
		return p.Close()
	}
	return nil
}

// A Balancer is this node's lb-<network> endpoint: the load balancer for the VIPs of
// one network. On the ingress network it also serves the published ports.
type Balancer struct {
	*netstack.Balancer
	wire      stackWire
	stack     *subsystem.Subsystem
	onIngress bool
	ingress   *netstack.Ingress    // nil except on the ingress network, if its ports listen on the machine
	ports     *subsystem.Subsystem // of ingress
	unprotect func()
}

// startBalancer starts a load balancer with the endpoint lb on the network of snap.
func (n *networks) startBalancer(snap *directory.Snapshot, lb *directory.Endpoint, addr netip.Prefix) (*Balancer, error) {
	b := &Balancer{onIngress: snap.Ingress}
	var err error
	b.Balancer, err = netstack.NewBalancer(netstack.BalancerConfig{
		Name: snap.Name, Addr: addr, MTU: snap.MTU, Send: b.wire.send, Poll: n.sw.Poll, Log: n.log, Drops: n.drops, FlowFile: n.sw.FlowFile(),
		Local: n.sockets.from(n.log, &bypassSource{networkID: snap.ID, sw: n.sw, wire: &b.wire}),
	})
	if err != nil {
		return nil, fmt.Errorf("balancer of network %s: %w", snap.Name, err)
	}
	b.stack = subsystem.Start(context.Background(), "balancer of "+snap.Name, b.Run)
	b.unprotect = n.rules.ProtectVIPs(snap.ID, addr.Addr(), b.Connections)
	err = b.wire.connect(n.sw, dataplane.StackPortConfig{
		NetworkID: snap.ID, EndpointID: lb.ID, Name: lb.Name, MAC: encap.EndpointMAC(addr.Addr()),
		Addrs: []netip.Addr{addr.Addr()}, VIPs: true, Balancer: b, MTU: snap.MTU, Deliver: b.Deliver, Batch: b, Rewrite: b.Rewrite,
		Meter: n.balancerMeter(snap.ID, addr.Addr()),
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("balancer of network %s: %w", snap.Name, err), b.stop())
	}
	b.Update(snap)
	return b, nil
}

// publishPorts makes b serve the published ports of the swarm.
func (b *Balancer) publishPorts(cfg netstack.IngressConfig, snap *directory.Snapshot) {
	b.ingress = netstack.NewIngress(cfg)
	b.ports = subsystem.Start(context.Background(), "published ports", b.ingress.Run)
	b.ingress.Update(snap)
}

// update applies a new snapshot of the network.
func (b *Balancer) update(snap *directory.Snapshot) {
	b.Update(snap)
	if b.ingress != nil {
		b.ingress.Update(snap)
	}
}

func (b *Balancer) stop() error {
	var errs []error
	if b.ports != nil {
		errs = append(errs, b.ports.Stop(stackTimeout))
	}
	// The stack first: its last packets, resets, leave through the port.
	errs = append(errs, b.stack.Stop(stackTimeout), b.wire.close())
	b.unprotect()
	return errors.Join(errs...)
}
