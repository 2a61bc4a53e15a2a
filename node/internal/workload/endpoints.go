package workload

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// connect connects the devices of an init to the switch, and starts its resolver.
func (n *taskNetwork) connect(a sandbox.Attachment) error {
	n.ns.member.Store(int32(a.PID))
	if n.box.NetAdmin {
		a.Session.StopSockets()
	}
	if n.lacksTUN() {
		return n.connectWithoutTUN(a)
	}
	if err := n.connectDevices(a.Devices, a.Session); err != nil {
		return err
	}
	n.resolver.dial = a.Session.Dial
	switch {
	case n.ownDevice:
		n.startSidecarResolver()
	case n.box.Resolver:
		return n.startResolver(a.Resolver)
	}
	return nil
}

// connectDevices connects the devices of an init. A running container may have lost
// interfaces. Its record can still have them, because earlier versions did not save the loss.
func (n *taskNetwork) connectDevices(devices []sandbox.Devices, session *sandbox.Session) error {
	if in := n.interfaces.onBridge(true); in != nil { // first, because the others need its NAT port
		if err := n.connectDevice(in, sandbox.Devices{}, session); err != nil {
			return err
		}
	}
	devices = slices.Clone(devices)
	for _, in := range slices.Clone(n.interfaces) {
		i := slices.IndexFunc(devices, func(d sandbox.Devices) bool {
			return d.Interface.Name == in.Name && (n.info.owner != ownerContainer || d.Interface.EndpointID == in.EndpointID)
		})
		if in.hidden || i < 0 && in.hotplugged { // see Replug
			continue
		}
		if i < 0 && n.info.owner != ownerContainer {
			return fmt.Errorf("no device for interface %s", in.Name)
		}
		if i < 0 {
			n.dropInterface(in)
			n.retarget()
			continue
		}
		if err := n.connectDevice(in, devices[i], session); err != nil {
			return err
		}
		devices = slices.Delete(devices, i, i+1)
	}
	for _, dev := range devices { // of an interface whose addition or removal was interrupted
		dev.Close()
		n.strays = append(n.strays, dev.Interface.Name)
	}
	return nil
}

// connectDevice connects a device to the switch and announces its address. The
// addresses come from the node's own record, never from the init.
func (n *taskNetwork) connectDevice(in *networkInterface, dev sandbox.Devices, session *sandbox.Session) error {
	addrs := make([]netip.Addr, 0, len(in.portAddrs()))
	for _, p := range in.portAddrs() {
		addrs = append(addrs, p.Addr())
	}
	n.setProfile()
	n.protect(in, n.ns.connectionsForRules)
	in.meter = n.meter(in)
	if in.attachment == nil {
		in.unprotect = n.membership.Guards().Add(in.addr(), n.ns.guard, in.meter)
	}
	port, err := n.membership.ConnectSandbox(dataplane.PortConfig{
		NetworkID: in.NetworkID, EndpointID: in.EndpointID, Name: n.info.Name(),
		Addrs: addrs, MAC: in.MAC, Queues: dev.Queues, MTU: in.MTU, Alias: n.interfaces.aliasOf(in),
		Meter: in.meter, Sandbox: n.ns, PID: n.ns.pid,
		Host: n.ns.host, Exit: n.interfaces.exitOf(in), DerivedAddrs: in.derivedAddrs(),
	}, in.Veth, session)
	if err != nil {
		return fmt.Errorf("interface %s: %w", in.Name, err)
	}
	in.switchPort = port.Port
	if in.LeadsOut && !in.Standby {
		port.SetDefault()
	}
	return n.announce(in, port)
}

// announce records an interface's port, and announces the interface to the other nodes.
func (n *taskNetwork) announce(in *networkInterface, port io.Closer) error {
	in.port = port
	if in.attachment == nil {
		return nil // the gateway bridge: other nodes do not know it
	}
	if b := in.attachment.Service; b != nil && len(b.Ports) > 0 && n.hasGateway() {
		exit := cmp.Or(n.interfaces.exit(), n.interfaces.bridge())
		n.membership.SetTaskDialer(in.EndpointID, n.target.dialerFor(n.membership, exit.addr()))
	}
	if err := n.membership.AddEndpoint(in.NetworkID, n.endpoint(in)); err != nil {
		return fmt.Errorf("interface %s: announce %s: %w", in.Name, in.addr(), err)
	}
	n.publishEvent(events.ActionConnect, in)
	return nil
}

// reannounce tells the other nodes of the task's new name or state, and saves it.
// Interfaces that are not connected yet are announced when they are.
func (n *taskNetwork) reannounce() error {
	for _, in := range n.interfaces.attached() {
		if in.port == nil {
			continue
		}
		if err := n.membership.AddEndpoint(in.NetworkID, n.endpoint(in)); err != nil {
			return fmt.Errorf("announce the task on network %s: %w", in.NetworkName, err)
		}
	}
	return n.save()
}

// endpoint returns an interface's record for the other nodes.
func (n *taskNetwork) endpoint(in *networkInterface) directory.Endpoint {
	ep := directory.Endpoint{
		ID: in.EndpointID, Name: n.info.Name(), SandboxID: n.info.id,
		Addr: in.addr(), MAC: in.MAC, VTEP: n.membership.VTEP(), Kind: directory.Task,
		Pending: !n.state.wasReady(), PendingProtocols: n.unopenedProtocols(), Disabled: n.state.stopping(),
		// As in Docker, the first digits of a container's ID are one of its names.
		TaskAliases: append(slices.Clone(in.attachment.Aliases), n.info.id[:12]),
	}
	if n.box.Hostname != "" {
		ep.TaskAliases = append(ep.TaskAliases, n.box.Hostname)
	}
	if n.info.isTest {
		ep.TaskAliases = append(ep.TaskAliases, directory.AliasTestCommand)
	}
	if n.info.compose.IsValid() {
		ep.TaskAliases = append(ep.TaskAliases, n.info.compose.Alias())
	}
	if b := in.attachment.Service; b != nil {
		ep.ServiceID, ep.ServiceName, ep.VIP, ep.Way, ep.Aliases, ep.Ports = b.ID, b.Name, b.VIP, b.Way, b.Aliases, b.Ports
		ep.Balance = b.Balance
		if !in.attachment.Network.Ingress {
			ep.Naming, ep.Hostname = n.naming(b)
		} else {
			ep.SpecVersion, ep.View = n.target.clients.Load().SpecVersion, *n.target.view.Load()
		}
		if label := n.target.clients.Load().Label; label != directory.ClientAddressKeep || n.canSeeClients() {
			ep.ClientAddress = label
		}
		n.target.keepsClients.Store(ep.ClientAddress == directory.ClientAddressKeep)
	}
	return ep
}

// announceLabels announces a change of the labels ovnd.balance and ovnd.slots. nil changes nothing.
func (n *taskNetwork) announceLabels(balance *directory.Balance, stable *bool) {
	changed := false
	for _, in := range n.interfaces.attached() {
		b := in.attachment.Service
		if b != nil && balance != nil && b.Balance != *balance {
			b.Balance, changed = *balance, true
		}
		if b != nil && stable != nil && b.StableSlots != *stable {
			b.StableSlots, changed = *stable, true
		}
	}
	if changed && n.state.live() && !n.state.isNew() {
		n.info.warn("announce its service's labels", n.reannounce())
	}
}

// Rename changes the task's name, and adds aliases on all its networks.
func (t *Task) Rename(name string, aliases ...string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.name.Store(&name)
	for _, in := range t.net.interfaces.attached() {
		in.attachment.Aliases = slices.Concat(in.attachment.Aliases, aliases)
	}
	return t.net.reannounce()
}

// disconnect stops the resolver, and disconnects the interfaces from their networks.
// The task keeps its addresses.
func (n *taskNetwork) disconnect() {
	n.info.warn("stop its resolver", n.resolver.close())
	for _, in := range n.interfaces {
		n.disconnectDevice(in)
	}
}

func (n *taskNetwork) disconnectDevice(in *networkInterface) {
	if in.unprotect != nil {
		defer in.unprotect() // when the port is gone
		in.unprotect = nil
	}
	if in.port == nil {
		return
	}
	// Withdraw the record first, so that no node sends packets that would be dropped.
	if in.attachment != nil {
		n.membership.SetTaskDialer(in.EndpointID, nil)
		n.publishEvent(events.ActionDisconnect, in)
		n.info.warn("withdraw its endpoint on "+in.NetworkName, n.membership.RemoveEndpoint(in.NetworkID, in.EndpointID))
	}
	n.info.warn("close its port on "+in.NetworkName, in.port.Close())
	in.port, in.switchPort, in.stack = nil, nil, nil
}

func (n *taskNetwork) publishEvent(action events.Action, in *networkInterface) {
	driver := "overlay"
	if overlay.IsLocalNetwork(in.NetworkID) {
		driver = overlay.DriverBridge
	}
	n.info.events.Publish(events.Message{
		Type: events.NetworkEventType, Action: action,
		Actor: events.Actor{ID: in.NetworkID, Attributes: map[string]string{"container": n.info.id, "name": in.NetworkName, "type": driver}},
	})
}

// meter returns the meter for an interface, or nil. If the sandbox has outlived the node's last process,
// the meter starts with the sandbox's connections.
func (n *taskNetwork) meter(in *networkInterface) *flowlog.Meter {
	m := n.membership.Meter(in.NetworkID, in.addr(), n.ns.flows)
	if m == nil || !n.proc.reconnects() {
		return m
	}
	open, err := connectionsOf(n.ns.pid(), func(state uint64) bool { return state == unix.BPF_TCP_ESTABLISHED })
	n.info.warn("list its connections: the flow log may not know who opened them", err)
	m.Resume(slices.DeleteFunc(open, func(f flowtrack.Flow) bool { return in.hidden || !in.Addrs[0].Contains(f.Remote.Addr()) }))
	return m
}
