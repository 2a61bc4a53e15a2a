package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/node/internal/randomid"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/sandbox"
)

// A networkInterface is one network interface of a sandbox.
type networkInterface struct {
	sandbox.Interface
	attachment *attachment // nil: on the gateway bridge, which is not a network of the swarm
	port       io.Closer   // of the switch; nil until the init has connected
	// late marks an interface that was added while the sandbox ran. Its init does not
	// know it, so a restarted node has to add it again.
	late bool
}

// connected reports whether the data plane serves the sandbox's interfaces.
func (st *sandboxState) connected() bool {
	return slices.ContainsFunc(st.interfaces, func(in *networkInterface) bool { return in.port != nil })
}

// addInterface adds the interface of an attachment to a sandbox that is being
// created, and joins its network.
func (s *sandboxes) addInterface(m *overlay.Membership, st *sandboxState, att attachment) error {
	snap, err := m.Acquire(att.Network)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if st.ended() || s.byID[st.Spec.ID] != st {
		m.Release(att.Network.ID)
		return overlay.ErrLeftSwarm
	}
	s.addDeviceLocked(st, &att, sandbox.Interface{
		Name:      st.nextDevice(),
		NetworkID: att.Network.ID, NetworkName: att.Network.Name, EndpointID: randomid.New(),
		Addrs: att.Addrs, MAC: encap.EndpointMAC(att.Addrs[0].Addr()), MTU: snap.MTU, Queues: m.Switch().Workers(),
		Ingress: att.Network.Ingress,
	})
	return nil
}

// addDeviceLocked adds an interface. On a node without TUN it is a veth pair.
func (s *sandboxes) addDeviceLocked(st *sandboxState, att *attachment, in sandbox.Interface) {
	if s.withoutTUN && !st.Spec.Bare && !st.elsewhere {
		in.Veth, in.Queues = true, 1
	}
	st.interfaces = append(st.interfaces, &networkInterface{attachment: att, Interface: in})
}

// nextDevice returns the first device name that is free in the sandbox.
func (st *sandboxState) nextDevice() string {
	for i := 0; ; i++ {
		name := fmt.Sprintf("eth%d", i)
		if !slices.ContainsFunc(st.interfaces, func(in *networkInterface) bool { return in.Name == name }) {
			return name
		}
	}
}

// complete adds the interface on the gateway bridge and the resolver, and saves
// the sandbox's record.
func (s *sandboxes) complete(m *overlay.Membership, st *sandboxState) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if st.ended() || s.byID[st.Spec.ID] != st {
		return overlay.ErrLeftSwarm
	}
	if st.Spec.Bare {
		return nil // it uses the machine's, and a proxy
	}
	if !st.internal() {
		in, err := m.BridgeInterface(st.nextDevice(), s.bridgeAddrsLocked())
		if err != nil {
			return err
		}
		s.addDeviceLocked(st, nil, in)
	}
	st.Spec.Resolver = true
	st.Spec.ResolvConf = s.resolvConf(st).Sandbox()
	if st.task != nil {
		st.task.hostModeAddr.Store(st.hostModeAddr())
		return nil // saved at its launch: a task that never ran need not be restored
	}
	return s.files.save(&st.record)
}

// bridgeAddrsLocked returns the addresses in use on the gateway bridge.
func (s *sandboxes) bridgeAddrsLocked() map[netip.Addr]bool {
	taken := make(map[netip.Addr]bool)
	for _, st := range s.byID {
		if addr := st.bridgeAddr(); addr.IsValid() && !st.ended() {
			taken[addr] = true
		}
	}
	return taken
}

// internal reports whether the sandbox must not reach the outside: all its networks
// except ingress are --internal.
func (st *sandboxState) internal() bool {
	own := slices.DeleteFunc(st.attachments(), func(in *networkInterface) bool { return in.attachment.Network.Ingress })
	return len(own) > 0 && !slices.ContainsFunc(own, func(in *networkInterface) bool { return !in.attachment.Network.Internal })
}

// Attach implements sandbox.Handler. An init presents its devices when it
// starts, and again after a restart of the node.
func (s *sandboxes) Attach(_ context.Context, a sandbox.Attachment) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.byID[a.ID]
	if st == nil || s.member == nil || st.ended() {
		return fmt.Errorf("%w: its addresses were released", sandbox.ErrGone)
	}
	if !st.hasToken(a.Token) {
		return errors.New("wrong token")
	}
	if !st.connecting() {
		return errors.New("its devices are connected already")
	}
	connect := s.connectAllLocked
	if st.Spec.Bare {
		connect = s.connectWithoutTUNLocked
	}
	if err := connect(st, a); err != nil {
		s.disconnectLocked(st)
		return err
	}
	st.stopDeadline()
	st.session, st.Init = a.Session, processOf(a.PID)
	if err := s.files.save(&st.record); err != nil {
		s.log.Warn("cannot save the record of a sandbox", "sandbox", st.Spec.Name, "error", err)
	}
	if st.task != nil {
		close(st.task.attached)
	} else {
		s.announce(st, events.ActionStart, nil)
	}
	return nil
}

// connectAllLocked connects the devices of a sandbox to the switch, and starts
// its resolver.
func (s *sandboxes) connectAllLocked(st *sandboxState, a sandbox.Attachment) error {
	if err := s.connectDevicesLocked(st, a); err != nil || !st.Spec.Resolver {
		return err
	}
	return s.startResolverLocked(st, a.Resolver)
}

func (s *sandboxes) connectDevicesLocked(st *sandboxState, a sandbox.Attachment) error {
	if len(a.Devices) != len(st.interfaces) {
		return fmt.Errorf("%d devices for %d interfaces", len(a.Devices), len(st.interfaces))
	}
	for i, in := range st.interfaces {
		if err := s.connectDeviceLocked(st, in, a.Devices[i], a.Session); err != nil {
			return err
		}
	}
	return nil
}

// connectDeviceLocked connects a device to the switch and announces its
// address. The addresses come from the node's own record, never from the init.
func (s *sandboxes) connectDeviceLocked(st *sandboxState, in *networkInterface, dev sandbox.Devices, session *sandbox.Session) error {
	if dev.Interface.Name != in.Name {
		return fmt.Errorf("device %q, want %s", dev.Interface.Name, in.Name)
	}
	addrs := make([]netip.Addr, len(in.Addrs))
	for i, p := range in.Addrs {
		addrs[i] = p.Addr()
	}
	cfg := dataplane.PortConfig{
		NetworkID: in.NetworkID, EndpointID: in.EndpointID, Name: st.Spec.Name,
		Addrs: addrs, MAC: in.MAC, Queues: dev.Queues, MTU: in.MTU, Alias: st.aliasOf(in),
	}
	port, err := s.member.ConnectDevice(cfg, in.Veth, session)
	if err != nil {
		return fmt.Errorf("interface %s: %w", in.Name, err)
	}
	in.port = port
	if in.attachment == nil {
		return nil // the gateway bridge: other nodes do not know it
	}
	return s.announceEndpointLocked(st, in)
}

// aliasOf returns the task's address on the application's network. Servers that listen
// at that address must be reachable through published ports too. Only the interface on
// the ingress network has an alias.
func (st *sandboxState) aliasOf(in *networkInterface) netip.Addr {
	if in.attachment == nil || !in.attachment.Network.Ingress {
		return netip.Addr{}
	}
	own := in.Addrs[0].Addr()
	for _, other := range st.attachments() {
		if a := other.Addrs[0].Addr(); !other.attachment.Network.Ingress && a.Is4() == own.Is4() {
			return a
		}
	}
	return netip.Addr{}
}

// announceEndpointLocked announces an interface to the other nodes.
func (s *sandboxes) announceEndpointLocked(st *sandboxState, in *networkInterface) error {
	if err := s.member.AddEndpoint(in.NetworkID, s.endpointLocked(st, in)); err != nil {
		return fmt.Errorf("interface %s: announce %s: %w", in.Name, in.Addrs[0].Addr(), err)
	}
	s.publishNetworkEvent(events.ActionConnect, in, st)
	return nil
}

// endpointLocked returns an interface's record for the other nodes.
func (s *sandboxes) endpointLocked(st *sandboxState, in *networkInterface) directory.Endpoint {
	ep := directory.Endpoint{
		ID: in.EndpointID, Name: st.Spec.Name, SandboxID: st.Spec.ID,
		Addr: in.Addrs[0].Addr(), MAC: in.MAC, VTEP: s.member.VTEP(), Kind: directory.Task,
		// As in Docker, the first digits of a container's ID are one of its names.
		TaskAliases: append(slices.Clone(in.attachment.Aliases), st.Spec.ID[:12]),
	}
	if st.Spec.Hostname != "" {
		ep.TaskAliases = append(ep.TaskAliases, st.Spec.Hostname)
	}
	if st.task != nil {
		ep.Pending, ep.Disabled = !st.Task.Ready, st.task.draining
	}
	if b := in.attachment.Service; b != nil {
		ep.ServiceID, ep.ServiceName, ep.VIP, ep.Way, ep.Aliases, ep.Ports = b.ID, b.Name, b.VIP, b.Way, b.Aliases, b.Ports
	}
	return ep
}

// disconnectLocked disconnects the sandbox's interfaces from their networks. The
// sandbox keeps its addresses.
func (s *sandboxes) disconnectLocked(st *sandboxState) {
	if st.names != nil {
		if err := st.names.Stop(resolverTimeout); err != nil {
			s.log.Warn("cannot stop a resolver", "sandbox", st.Spec.Name, "error", err)
		}
		st.names = nil
	}
	if st.sockets != nil {
		if err := st.sockets.Close(); err != nil {
			s.log.Warn("cannot close the resolver's sockets", "sandbox", st.Spec.Name, "error", err)
		}
		st.sockets = nil
	}
	if st.restoreNames != nil {
		st.restoreNames()
		st.restoreNames = nil
	}
	for _, in := range st.interfaces {
		if in.port == nil {
			continue
		}
		// Withdraw the record first, so that nobody sends packets that would be dropped.
		if in.attachment != nil {
			if err := s.member.RemoveEndpoint(in.NetworkID, in.EndpointID); err != nil {
				s.log.Warn("cannot withdraw an endpoint", "sandbox", st.Spec.Name, "network", in.NetworkName, "error", err)
			}
			s.publishNetworkEvent(events.ActionDisconnect, in, st)
		}
		if err := in.port.Close(); err != nil {
			s.log.Warn("cannot close a port", "sandbox", st.Spec.Name, "network", in.NetworkName, "error", err)
		}
		in.port = nil
	}
}

func (s *sandboxes) publishNetworkEvent(action events.Action, in *networkInterface, st *sandboxState) {
	driver := "overlay"
	if overlay.IsLocalNetwork(in.NetworkID) {
		driver = overlay.DriverBridge
	}
	s.events.Publish(events.Message{
		Type: events.NetworkEventType, Action: action,
		Actor: events.Actor{ID: in.NetworkID, Attributes: map[string]string{
			"container": st.Spec.ID, "name": in.NetworkName, "type": driver,
		}},
	})
}
