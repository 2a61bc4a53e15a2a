package workload

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/images"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// A Network is a network that a task wants an interface on.
type Network struct {
	Target  string     // its name or ID
	IP, IP6 netip.Addr // zero: any
	Aliases []string
	// Links are names that this task alone has for others on the network: the name that each
	// stands for.
	Links      map[string]string
	Device     string           // the interface's name; empty: ethN
	MAC        net.HardwareAddr // empty: made from the address
	GwPriority int              // the network with the highest gets the default route

	replace string // the service whose place the task is about to take
	// assigned is the attachment that the swarm has made for a service's task.
	assigned *attachment
}

// attachAll gives a new task its interfaces, the last on the gateway bridge, and a resolver.
func (t *Task) attachAll(ctx context.Context, networks []Network) error {
	for _, nw := range networks {
		if _, err := t.attach(ctx, nw); err != nil {
			return err
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.net.complete()
}

// complete adds the way to the outside and the resolver, once a new task has its networks.
func (n *taskNetwork) complete() error {
	if !n.state.live() {
		return overlay.ErrLeftSwarm
	}
	if n.info.bare {
		return nil // it uses the machine's, and a proxy
	}
	if !n.reachesOutside() {
		n.routeStandIns()
	} else if _, err := n.addBridge(); err != nil {
		return err
	}
	n.box.Resolver, n.box.ResolvConf = true, n.info.resolvConf(n.overlay).Sandbox(n.info.dnsOptions()...)
	n.retarget()
	return nil
}

// reachesOutside reports whether the task's networks let it reach the outside. Without
// any network a container does not, but other tasks do, as in Docker.
func (n *taskNetwork) reachesOutside() bool {
	return n.interfaces.external() || n.info.owner != ownerContainer && len(n.interfaces.own()) == 0
}

// attach gets an address on a network, joins the network and adds an interface.
func (t *Task) attach(ctx context.Context, nw Network) (*networkInterface, error) {
	att, err := t.allocate(ctx, nw)
	if err != nil {
		return nil, err
	}
	in, err := t.joinNetwork(nw, att)
	switch {
	case err == nil:
		return t.addBalancer(ctx, nw, in)
	case overlay.IsLocalNetwork(att.Network.ID):
		t.runner.cfg.Overlay.Local.Release(att.Network.ID, t.id)
	case nw.assigned == nil:
		t.releaseAddresses(att.TaskID)
	}
	return in, err
}

// addBalancer makes sure that the VIPs on the network of a new interface answer. If that fails, it
// removes the interface.
func (t *Task) addBalancer(ctx context.Context, nw Network, in *networkInterface) (*networkInterface, error) {
	if err := t.currentMembership().LeaseBalancer(ctx, in.NetworkID, nw.replace); err != nil {
		t.unplug(in)
		return nil, err
	}
	return in, nil
}

// allocate returns the task's addresses on a network. Only containers and the command of
// `ovnd test` can use the node's own networks.
func (t *Task) allocate(ctx context.Context, nw Network) (*attachment, error) {
	if nw.assigned != nil {
		return nw.assigned, nil
	}
	o := t.runner.cfg.Overlay
	att := &attachment{Aliases: nw.Aliases, Links: nw.Links, GwPriority: nw.GwPriority}
	own, local := o.Local.Find(nw.Target)
	mayUseLocal := t.owner == ownerContainer || t.isTest
	local = local && mayUseLocal
	var err error
	switch {
	case !local && nw.IP6.IsValid():
		err = cerrdefs.ErrInvalidArgument.WithMessage("networks of the swarm have only IPv4 addresses: leave --ip6 out, or use a network of driver bridge with --ipv6")
	case !local:
		att.Attachment, err = o.Attach(ctx, t.attachRequest(nw))
	case own.Driver != overlay.DriverBridge:
		err = cerrdefs.ErrInvalidArgument.WithMessage("container cannot be connected to multiple networks with one of the networks in private (none) mode")
	case (nw.IP.IsValid() || nw.IP6.IsValid()) && own.Name == network.NetworkBridge:
		err = cerrdefs.ErrInvalidArgument.WithMessage("invalid endpoint settings:\nuser specified IP address is supported on user defined networks only")
	default:
		att.Attachment, err = o.Local.Acquire(own.ID, t.id, nw.IP, nw.IP6)
	}
	return att, err
}

func (t *Task) attachRequest(nw Network) overlay.AttachRequest {
	t.mu.Lock()
	defer t.mu.Unlock()
	return overlay.AttachRequest{
		SandboxID: t.id, Target: nw.Target, IP: nw.IP, Replace: nw.replace,
		Names: append([]string{t.Name()}, nw.Aliases...), Hostname: t.net.box.Hostname,
	}
}

func (t *Task) joinNetwork(nw Network, att *attachment) (*networkInterface, error) {
	m := t.currentMembership()
	snap, err := m.Acquire(att.Network)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.state.live() || t.net.membership != m {
		m.Release(att.Network.ID)
		return nil, overlay.ErrLeftSwarm
	}
	return t.net.addInterface(nw, att, snap), nil
}

// addInterface adds an interface on a network that the node has joined.
func (n *taskNetwork) addInterface(nw Network, att *attachment, snap *directory.Snapshot) *networkInterface {
	in := sandbox.Interface{
		Name: cmp.Or(nw.Device, n.interfaces.nextDevice()), NetworkID: att.Network.ID, NetworkName: att.Network.Name,
		EndpointID: model.NewID(), Addrs: att.Addrs, MAC: encap.EndpointMAC(att.Addrs[0].Addr()),
		MTU: snap.MTU, Queues: n.membership.Switch().Workers(), Ingress: att.Network.Ingress, Multicast: snap.Multicast,
	}
	if len(nw.MAC) == len(in.MAC) {
		copy(in.MAC[:], nw.MAC)
	}
	if n.directRoute {
		in = withGateways(in, &att.Network)
	}
	return n.addDevice(att, in)
}

// addDevice adds an interface. On a node without TUN it is a veth pair.
func (n *taskNetwork) addDevice(att *attachment, device sandbox.Interface) *networkInterface {
	if n.vethOnly && !n.info.bare && !n.foreign {
		device.Veth, device.Queues = true, 1
	}
	in := &networkInterface{Interface: device, attachment: att, hotplugged: !n.state.isNew()}
	n.interfaces = append(n.interfaces, in)
	n.interfaces.omitMulticastRoutes()
	if n.needsEthernet() {
		for _, other := range n.interfaces {
			other.Ethernet = other.Ethernet || other == in || !in.hotplugged // devices that exist stay as they are
		}
	}
	return in
}

// needsEthernet reports whether the task's new devices are Ethernet: it is a container, or on a network with multicast.
func (n *taskNetwork) needsEthernet() bool {
	isContainer := n.info.owner == ownerContainer || n.info.spec != nil && images.RunsImage(n.info.spec)
	return isContainer || slices.ContainsFunc(n.interfaces, func(in *networkInterface) bool { return in.Multicast })
}

// attachmentIDs returns the swarm's IDs of the addresses that the task has asked for. The
// addresses of a service's task end with the task.
func (t *Task) attachmentIDs() (ids []string) {
	if t.owner == ownerService {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, in := range t.net.interfaces.attached() {
		if id := in.attachment.TaskID; id != "" {
			ids = append(ids, id)
		}
	}
	return ids
}

// releaseAddresses gives addresses back to the swarm.
func (t *Task) releaseAddresses(attachmentIDs ...string) {
	for _, id := range attachmentIDs {
		if err := t.runner.cfg.Overlay.ReleaseAddress(id); err != nil {
			t.log.Info("address not released yet", "sandbox", t.Name(), "error", err)
		}
	}
}
