package node

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/netstack"
)

// ingressTimeout is how long a task waits until the swarm has given this node
// its address on the ingress network.
const ingressTimeout = 10 * time.Second

// publishAddrs returns the machine's addresses at which this node serves published
// ports, its own first. With all it serves them at every other address, too.
func (n *Node) publishAddrs() (addrs []netip.Addr, all bool) {
	if len(n.cfg.PublishAddrs) > 0 {
		return n.cfg.PublishAddrs, false
	}
	_, advertise, _ := n.cluster.Addrs()
	own := n.gossipBind(advertise.Addr())
	addrs = []netip.Addr{own}
	for _, loopback := range []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()} {
		if loopback != own && !own.IsUnspecified() {
			addrs = append(addrs, loopback)
		}
	}
	return addrs, !own.IsLoopback()
}

// checkPorts returns an error if this node cannot publish the ports.
func (n *Node) checkPorts(ports []directory.Port) error {
	m := n.current()
	if m == nil {
		return nil
	}
	in := m.networks.ingress()
	if in == nil {
		return nil
	}
	release, err := in.Reserve(ports)
	if err == nil {
		release()
	}
	return err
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
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return nil, errors.New("the swarm has given this node no address on the ingress network")
		}
	}
}

// A taskAddr is an address of a task on one of its networks.
type taskAddr struct {
	networkID string
	addr      netip.Addr
}

// dialTask connects a client outside to a task.
func (m *member) dialTask(ctx context.Context, network string, client netip.AddrPort, to taskAddr, port uint16) (net.Conn, error) {
	target := netip.AddrPortFrom(to.addr, port)
	if to.networkID == bridgeID {
		return m.bridge.DialFrom(ctx, network, client, target)
	}
	b := m.networks.balancerOf(to.networkID)
	if b == nil {
		return nil, errNotConnected
	}
	return b.DialContext(ctx, network, target)
}
