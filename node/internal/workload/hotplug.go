package workload

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// Connect adds an interface to a running task. The default route moves to it only for a higher priority.
func (t *Task) Connect(ctx context.Context, nw Network) error {
	t.mu.Lock()
	hasResolver := t.net.box.Resolver
	t.mu.Unlock()
	if !hasResolver {
		return cerrdefs.ErrInvalidArgument.WithMessage("a container that was started with --network none can be connected only while it is stopped: stop it first")
	}
	// After a restart of the node, wait for the init.
	if err := t.callInit(ctx, func(*sandbox.Session) error { return nil }); err != nil {
		return err
	}
	in, err := t.attach(ctx, nw)
	if err != nil {
		return err
	}
	onLink := t.onLink(in) // its subnet hides the hosts outside that have these addresses
	t.ns.abortConnections(t.currentMembership(), func(_, remote netip.Addr) bool { return onLink(remote) })()
	if err = t.fitBridge(); err == nil { // first, because the interface may need its NAT port
		err = t.plug(in)
	} else {
		t.unplug(in)
	}
	if err != nil {
		return fmt.Errorf("connect container %s to network %s: %w", t.Name(), nw.Target, errors.Join(err, t.fitBridge()))
	}
	t.moveDefaultRoute()
	t.updateHosts(ctx)
	return nil
}

// Replug creates the devices of a restored task's hotplugged interfaces again, unless its
// init has held them. Call it after WaitRunning. The task loses an interface
// whose device cannot be created.
func (t *Task) Replug() error {
	defer t.target.markPlugged()
	t.mu.Lock()
	list := slices.DeleteFunc(slices.Clone(t.net.interfaces), func(in *networkInterface) bool { return !in.hotplugged || in.port != nil })
	pid, strays := t.proc.init.PID, t.net.strays
	t.net.strays = nil
	t.mu.Unlock()
	if i := slices.IndexFunc(list, func(in *networkInterface) bool { return in.hidden }); i > 0 {
		list = slices.Concat(list[i:i+1], list[:i], list[i+1:]) // the others need its NAT port
	}
	var errs []error
	for _, name := range strays {
		errs = append(errs, sandbox.RemoveInterface(pid, name))
	}
	for _, in := range list {
		if in.Veth && !in.hidden { // the kernel may still be removing the old pair
			errs = append(errs, sandbox.RemoveInterface(pid, in.Name))
		}
		errs = append(errs, t.plug(in))
	}
	errs = append(errs, t.fitBridge()) // the end of the node may have interrupted a change
	t.moveDefaultRoute()
	if len(list) > 0 {
		go t.probeConnections()
	}
	return errors.Join(errs...)
}

// plug creates and connects the device of a hotplugged interface. If that fails, it removes
// the interface.
func (t *Task) plug(in *networkInterface) (err error) {
	var queues []*os.File
	if !in.hidden {
		queues, err = sandbox.AddInterface(t.InitPID(), in.Interface)
	}
	if len(queues) > 0 {
		t.warn("let its init hold "+in.Name, t.initSession().HoldDevice(in.Interface, queues))
	}
	if err == nil {
		t.mu.Lock()
		err = t.net.connectQueues(in, queues)
		t.mu.Unlock()
	}
	if err != nil {
		t.unplug(in)
	}
	return err
}

// connectQueues takes over the queues, even if it fails.
func (n *taskNetwork) connectQueues(in *networkInterface, queues []*os.File) error {
	dev := sandbox.Devices{Interface: in.Interface, Queues: queues}
	if !n.state.live() {
		dev.Close()
		return overlay.ErrLeftSwarm
	}
	if err := n.connectDevice(in, dev, n.proc.session); err != nil {
		return err
	}
	changesForm := func(other *networkInterface) bool { return !other.Bridge }
	if bringsIPv6 := len(in.Addrs) > 1; bringsIPv6 && slices.ContainsFunc(n.interfaces.own(), changesForm) {
		n.info.warn("adapt its IPv4 addresses to IPv6", n.updateAddrs())
	}
	return n.interfacesChanged()
}

// Disconnect removes the interface on a network from a running task, if it has one. With its
// last network that is not internal, the task also loses its access to the outside.
func (t *Task) Disconnect(ctx context.Context, networkID string) (err error) {
	t.mu.Lock()
	gone := slices.DeleteFunc(t.net.interfaces.attached(), func(in *networkInterface) bool { return in.NetworkID != networkID })
	t.mu.Unlock()
	if len(gone) == 0 {
		return nil
	}
	for _, in := range gone {
		err = errors.Join(err, t.removeInterface(in))
	}
	err = errors.Join(err, t.fitBridge())
	t.moveDefaultRoute()
	t.updateHosts(ctx)
	return err
}

// removeInterface removes an interface and its device from a running task.
func (t *Task) removeInterface(in *networkInterface) error {
	if onLink := t.onLink(in); !in.hidden {
		defer t.ns.abortConnections(t.currentMembership(), func(local, _ netip.Addr) bool { return onLink(local) })()
	}
	t.unplug(in)
	t.mu.Lock()
	pid, live := t.proc.init.PID, t.state.live()
	t.mu.Unlock()
	if !live || in.hidden {
		return nil
	}
	return sandbox.RemoveInterface(pid, in.Name)
}

// unplug removes an interface and frees its address.
func (t *Task) unplug(in *networkInterface) {
	t.mu.Lock()
	t.net.dropInterface(in)
	if t.state.live() {
		t.warn("apply the loss of an interface", t.net.interfacesChanged())
	}
	t.mu.Unlock()
	if session := t.initSession(); session != nil && !in.hidden {
		_ = session.HoldDevice(in.Interface, nil) // the init may have ended
	}
	if in.attachment != nil && in.attachment.TaskID != "" {
		t.releaseAddresses(in.attachment.TaskID)
	}
}

// dropInterface takes an interface off its network and out of the task's list.
func (n *taskNetwork) dropInterface(in *networkInterface) {
	n.interfaces = slices.DeleteFunc(n.interfaces, func(o *networkInterface) bool { return o == in })
	n.disconnectDevice(in)
	switch {
	case !n.state.live(): // its end has released everything
	case in.attachment == nil:
		n.claims.release(in.addr(), nil, false)
	default:
		n.membership.ReleaseFor(in.NetworkID, n.info.id)
	}
}

// interfacesChanged updates the task's published ports, resolver and record.
func (n *taskNetwork) interfacesChanged() error {
	n.retarget()
	n.setProfile()
	if in := n.interfaces.bridge(); in != nil && in.port != nil { // of two, this one logs the guard's decisions
		in.unprotect = n.membership.Guards().Add(in.addr(), n.ns.guard, in.meter)
	}
	return errors.Join(n.renewResolver(), n.save())
}

// updateHosts writes the present addresses of a running task to its /etc/hosts, as Docker does.
func (t *Task) updateHosts(ctx context.Context) {
	const file = "/etc/hosts"
	if t.spec == nil || t.spec.ReadOnly || slices.ContainsFunc(t.spec.Mounts, func(m model.TaskMount) bool { return m.Target == file }) {
		return
	}
	t.mu.Lock()
	box, pid := t.net.sandbox(), t.proc.init.PID
	box.Interfaces = t.net.interfaces.devices()
	t.mu.Unlock()
	root, err := containerfs.Open(pid)
	if err == nil {
		defer root.Close() //nolint:errcheck // a directory's descriptor
		err = t.runner.cfg.Images.FileWorker().Edit(ctx, root, file, box.UpdateHosts)
	}
	t.warn("write its addresses to "+file, err)
}
