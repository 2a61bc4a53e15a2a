package workload

import (
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// connectLocked connects the devices of an init to the switch, and starts its resolver.
func (t *Task) connectLocked(a sandbox.Attachment) error {
	t.netPID.Store(int32(a.PID))
	if t.box.NetAdmin {
		a.Session.StopSockets()
	}
	if t.bare && !t.ownDevice {
		return t.connectWithoutTUNLocked(a)
	}
	if err := t.connectDevicesLocked(a.Devices, a.Session); err != nil {
		return err
	}
	t.resolver.dial = a.Session.Dial
	switch {
	case t.ownDevice:
		t.startSidecarResolverLocked()
	case t.box.Resolver:
		return t.startResolverLocked(a.Resolver)
	}
	return nil
}

// connectDevicesLocked connects the devices of an init. A running container may have lost
// interfaces. Its record can still have them, because earlier versions did not save the loss.
func (t *Task) connectDevicesLocked(devices []sandbox.Devices, session *sandbox.Session) error {
	if in := t.interfaces.onBridge(true); in != nil { // first, because the others need its NAT port
		if err := t.connectDeviceLocked(in, sandbox.Devices{}, session); err != nil {
			return err
		}
	}
	devices = slices.Clone(devices)
	for _, in := range slices.Clone(t.interfaces) {
		i := slices.IndexFunc(devices, func(d sandbox.Devices) bool {
			return d.Interface.Name == in.Name && (t.owner != ownerContainer || d.Interface.EndpointID == in.EndpointID)
		})
		if in.hidden || i < 0 && in.hotplugged { // see Replug
			continue
		}
		if i < 0 && t.owner != ownerContainer {
			return fmt.Errorf("no device for interface %s", in.Name)
		}
		if i < 0 {
			t.dropInterfaceLocked(in)
			t.hostAddr.Store(t.interfaces.hostAddr())
			continue
		}
		if err := t.connectDeviceLocked(in, devices[i], session); err != nil {
			return err
		}
		devices = slices.Delete(devices, i, i+1)
	}
	for _, dev := range devices { // of an interface whose addition or removal was interrupted
		dev.Close()
		t.strays = append(t.strays, dev.Interface.Name)
	}
	return nil
}

// connectDeviceLocked connects a device to the switch and announces its address. The
// addresses come from the node's own record, never from the init.
func (t *Task) connectDeviceLocked(in *networkInterface, dev sandbox.Devices, session *sandbox.Session) error {
	addrs := make([]netip.Addr, 0, len(in.portAddrs()))
	for _, p := range in.portAddrs() {
		addrs = append(addrs, p.Addr())
	}
	t.setProfileLocked()
	t.protectLocked(in, t.connections)
	in.meter = t.meterLocked(in)
	if in.attachment == nil {
		in.unprotect = t.membership.Guards().Add(in.addr(), t.guard, in.meter)
	}
	port, err := t.membership.ConnectSandbox(dataplane.PortConfig{
		NetworkID: in.NetworkID, EndpointID: in.EndpointID, Name: t.Name(),
		Addrs: addrs, MAC: in.MAC, Queues: dev.Queues, MTU: in.MTU, Alias: t.interfaces.aliasOf(in),
		Meter: in.meter, Sandbox: faultSandbox{t}, PID: func() int { return int(t.netPID.Load()) },
		Host: t.host, Exit: t.interfaces.exitOf(in), DerivedAddrs: in.derivedAddrs(),
	}, in.Veth, session)
	if err != nil {
		return fmt.Errorf("interface %s: %w", in.Name, err)
	}
	in.switchPort = port.Port
	if in.LeadsOut && !in.Standby {
		port.SetDefault()
	}
	return t.announceLocked(in, port)
}

// announceLocked records an interface's port, and announces the interface to the other nodes.
func (t *Task) announceLocked(in *networkInterface, port io.Closer) error {
	in.port = port
	if in.attachment == nil {
		return nil // the gateway bridge: other nodes do not know it
	}
	if b := in.attachment.Service; b != nil && len(b.Ports) > 0 && t.hasGatewayLocked() {
		t.membership.SetTaskDialer(in.EndpointID, t.dialerFor(t.membership))
	}
	if err := t.membership.AddEndpoint(in.NetworkID, t.endpointLocked(in)); err != nil {
		return fmt.Errorf("interface %s: announce %s: %w", in.Name, in.addr(), err)
	}
	t.publishNetworkEvent(events.ActionConnect, in)
	return nil
}

// reannounceLocked tells the other nodes of the task's new name or state, and saves it.
// Interfaces that are not connected yet are announced when they are.
func (t *Task) reannounceLocked() error {
	for _, in := range t.interfaces.attached() {
		if in.port == nil {
			continue
		}
		if err := t.membership.AddEndpoint(in.NetworkID, t.endpointLocked(in)); err != nil {
			return fmt.Errorf("announce the task on network %s: %w", in.NetworkName, err)
		}
	}
	return t.saveLocked()
}

// endpointLocked returns an interface's record for the other nodes.
func (t *Task) endpointLocked(in *networkInterface) directory.Endpoint {
	ep := directory.Endpoint{
		ID: in.EndpointID, Name: t.Name(), SandboxID: t.id,
		Addr: in.addr(), MAC: in.MAC, VTEP: t.membership.VTEP(), Kind: directory.Task,
		Pending: !t.state.wasReady(), PendingProtocols: t.pendingProtocolsLocked(), Disabled: t.state.stopping(),
		// As in Docker, the first digits of a container's ID are one of its names.
		TaskAliases: append(slices.Clone(in.attachment.Aliases), t.id[:12]),
	}
	if t.box.Hostname != "" {
		ep.TaskAliases = append(ep.TaskAliases, t.box.Hostname)
	}
	if t.isTest {
		ep.TaskAliases = append(ep.TaskAliases, directory.AliasTestCommand)
	}
	if t.compose.IsValid() {
		ep.TaskAliases = append(ep.TaskAliases, t.compose.Alias())
	}
	if b := in.attachment.Service; b != nil {
		ep.ServiceID, ep.ServiceName, ep.VIP, ep.Way, ep.Aliases, ep.Ports = b.ID, b.Name, b.VIP, b.Way, b.Aliases, b.Ports
		ep.Balance = b.Balance
		if !in.attachment.Network.Ingress {
			ep.Naming, ep.Hostname = t.namingLocked(b)
		} else {
			ep.SpecVersion, ep.View = t.clients.Load().SpecVersion, *t.view.Load()
		}
		if label := t.clients.Load().Label; label != directory.ClientAddressKeep || t.canSeeClientsLocked() {
			ep.ClientAddress = label
		}
		t.keepsClients.Store(ep.ClientAddress == directory.ClientAddressKeep)
	}
	return ep
}

// announceLabels announces a change of the labels ovnd.balance and ovnd.slots. nil changes nothing.
func (t *Task) announceLabels(balance *directory.Balance, stable *bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	changed := false
	for _, in := range t.interfaces.attached() {
		b := in.attachment.Service
		if b != nil && balance != nil && b.Balance != *balance {
			b.Balance, changed = *balance, true
		}
		if b != nil && stable != nil && b.StableSlots != *stable {
			b.StableSlots, changed = *stable, true
		}
	}
	if changed && t.state.live() && !t.state.isNew() {
		t.warn("announce its service's labels", t.reannounceLocked())
	}
}

// Rename changes the task's name, and adds aliases on all its networks.
func (t *Task) Rename(name string, aliases ...string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.name.Store(&name)
	for _, in := range t.interfaces.attached() {
		in.attachment.Aliases = slices.Concat(in.attachment.Aliases, aliases)
	}
	return t.reannounceLocked()
}

// disconnectLocked stops the resolver, and disconnects the interfaces from their networks.
// The task keeps its addresses.
func (t *Task) disconnectLocked() {
	t.warn("stop its resolver", t.resolver.close())
	for _, in := range t.interfaces {
		t.disconnectDeviceLocked(in)
	}
}

func (t *Task) disconnectDeviceLocked(in *networkInterface) {
	if in.unprotect != nil {
		defer in.unprotect() // when the port is gone
		in.unprotect = nil
	}
	if in.port == nil {
		return
	}
	// Withdraw the record first, so that no node sends packets that would be dropped.
	if in.attachment != nil {
		t.membership.SetTaskDialer(in.EndpointID, nil)
		t.publishNetworkEvent(events.ActionDisconnect, in)
		t.warn("withdraw its endpoint on "+in.NetworkName, t.membership.RemoveEndpoint(in.NetworkID, in.EndpointID))
	}
	t.warn("close its port on "+in.NetworkName, in.port.Close())
	in.port, in.switchPort, in.stack = nil, nil, nil
}

func (t *Task) publishNetworkEvent(action events.Action, in *networkInterface) {
	driver := "overlay"
	if overlay.IsLocalNetwork(in.NetworkID) {
		driver = overlay.DriverBridge
	}
	t.runner.cfg.Events.Publish(events.Message{
		Type: events.NetworkEventType, Action: action,
		Actor: events.Actor{ID: in.NetworkID, Attributes: map[string]string{"container": t.id, "name": in.NetworkName, "type": driver}},
	})
}
