package workload

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/containerfs"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/sandbox"
)

// Connect adds an interface to a running task. With its first network that is not internal,
// the task also gets an interface on the gateway bridge.
func (t *Task) Connect(ctx context.Context, nw Network) error {
	t.mu.Lock()
	hasResolver := t.box.Resolver
	t.mu.Unlock()
	if !hasResolver {
		return cerrdefs.ErrInvalidArgument.WithMessage("a container that was started with --network none can be connected only while it is stopped: stop it first")
	}
	// After a restart of the node, wait for the init.
	if err := t.tell(ctx, func(*sandbox.Session) error { return nil }); err != nil {
		return err
	}
	in, err := t.attach(ctx, nw)
	if err != nil {
		return err
	}
	if err = t.plug(in); err == nil {
		if err = t.plugBridge(); err != nil {
			err = errors.Join(err, t.removeInterface(in))
		}
	}
	if err != nil {
		return fmt.Errorf("connect container %s to network %s: %w", t.Name(), nw.Target, err)
	}
	t.updateHosts(ctx)
	return nil
}

// plugBridge connects a running task to the gateway bridge, if it needs that and is not
// connected yet.
func (t *Task) plugBridge() error {
	in, err := t.addMissingBridge()
	if in == nil {
		return err
	}
	return t.plug(in)
}

func (t *Task) addMissingBridge() (*networkInterface, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.state.live() || !t.reachesOutsideLocked() || t.interfaces.bridge() != nil {
		return nil, nil
	}
	return t.addBridgeLocked()
}

// Replug creates the devices of a restored task's hotplugged interfaces again: they ended with
// the earlier run of the node. Call it after WaitRunning. The task loses an interface
// whose device cannot be created.
func (t *Task) Replug() error {
	t.mu.Lock()
	list := slices.DeleteFunc(slices.Clone(t.interfaces), func(in *networkInterface) bool { return !in.hotplugged || in.port != nil })
	pid := t.init.PID
	t.mu.Unlock()
	var errs []error
	for _, in := range list {
		if in.Veth { // the kernel may still be removing the old pair
			errs = append(errs, sandbox.RemoveInterface(pid, in.Name))
		}
		errs = append(errs, t.plug(in))
	}
	return errors.Join(errs...)
}

// plug creates and connects the device of a hotplugged interface. If that fails, it removes
// the interface.
func (t *Task) plug(in *networkInterface) error {
	queues, err := sandbox.AddInterface(t.InitPID(), in.Interface)
	if err == nil {
		err = t.connectQueues(in, queues)
	}
	if err != nil {
		t.unplug(in)
	}
	return err
}

// connectQueues takes over the queues, even if it fails.
func (t *Task) connectQueues(in *networkInterface, queues []*os.File) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	dev := sandbox.Devices{Interface: in.Interface, Queues: queues}
	if !t.state.live() {
		dev.Close()
		return overlay.ErrLeftSwarm
	}
	if err := t.connectDeviceLocked(in, dev, t.session); err != nil {
		return err
	}
	if bringsIPv6 := len(in.Addrs) > 1; bringsIPv6 {
		t.warn("adapt its IPv4 addresses to IPv6", t.updateAddrsLocked())
	}
	return t.interfacesChangedLocked()
}

// Disconnect removes the interface on a network from a running task, if it has one. With its
// last network that is not internal, the task also loses its access to the outside.
func (t *Task) Disconnect(ctx context.Context, networkID string) error {
	t.mu.Lock()
	var gone, rest interfaceList
	for _, in := range t.interfaces.attached() {
		if in.NetworkID == networkID {
			gone = append(gone, in)
		} else {
			rest = append(rest, in)
		}
	}
	if bridge := t.interfaces.bridge(); bridge != nil && !rest.external() {
		gone = append(gone, bridge)
	}
	t.mu.Unlock()
	errs := make([]error, len(gone))
	for i, in := range gone {
		errs[i] = t.removeInterface(in)
	}
	t.updateHosts(ctx)
	return errors.Join(errs...)
}

// removeInterface removes an interface and its device from a running task.
func (t *Task) removeInterface(in *networkInterface) error {
	t.unplug(in)
	t.mu.Lock()
	pid, live := t.init.PID, t.state.live()
	t.mu.Unlock()
	if !live || in.hotplugged && !in.Veth { // such a TUN device has ended with its queues
		return nil
	}
	return sandbox.RemoveInterface(pid, in.Name)
}

// unplug removes an interface and frees its address.
func (t *Task) unplug(in *networkInterface) {
	t.mu.Lock()
	t.dropInterfaceLocked(in)
	if t.state.live() {
		t.warn("apply the loss of an interface", t.interfacesChangedLocked())
	}
	t.mu.Unlock()
	if in.attachment != nil && in.attachment.TaskID != "" {
		t.releaseAddresses(in.attachment.TaskID)
	}
}

// dropInterfaceLocked takes an interface off its network and out of the task's list.
func (t *Task) dropInterfaceLocked(in *networkInterface) {
	t.interfaces = slices.DeleteFunc(t.interfaces, func(o *networkInterface) bool { return o == in })
	t.disconnectDeviceLocked(in)
	switch {
	case !t.state.live(): // its end has released everything
	case in.attachment == nil:
		t.runner.claims.release(in.addr(), nil, false)
	default:
		t.membership.ReleaseFor(in.NetworkID, t.id)
	}
}

// interfacesChangedLocked updates the task's published ports, resolver and record.
func (t *Task) interfacesChangedLocked() error {
	t.hostAddr.Store(t.interfaces.hostAddr())
	return errors.Join(t.renewResolverLocked(), t.saveLocked())
}

// updateHosts writes the present addresses of a running task to its /etc/hosts, as Docker does.
func (t *Task) updateHosts(ctx context.Context) {
	const file = "/etc/hosts"
	if t.spec == nil || t.spec.ReadOnly || slices.ContainsFunc(t.spec.Mounts, func(m cluster.TaskMount) bool { return m.Target == file }) {
		return
	}
	t.mu.Lock()
	box, pid := t.sandboxLocked(), t.init.PID
	box.Interfaces = t.interfaces.devices()
	t.mu.Unlock()
	root, err := containerfs.Open(pid)
	if err == nil {
		defer root.Close() //nolint:errcheck // a directory's descriptor
		err = t.runner.cfg.Images.FileWorker().Edit(ctx, root, file, box.UpdateHosts)
	}
	t.warn("write its addresses to "+file, err)
}
