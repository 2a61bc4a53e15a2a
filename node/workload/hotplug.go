package workload

import (
	"context"
	"fmt"
	"slices"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/containerfs"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/sandbox"
)

// Connect adds an interface to a running task.
func (t *Task) Connect(ctx context.Context, nw Network) error {
	t.mu.Lock()
	hasResolver, pid := t.box.Resolver, t.init.PID
	t.mu.Unlock()
	if !hasResolver {
		return cerrdefs.ErrInvalidArgument.WithMessage("a container that was started without a network can be connected only while it is stopped: stop it first")
	}
	// An init that reconnects presents one device for each interface.
	if err := t.tell(ctx, func(*sandbox.Session) error { return nil }); err != nil {
		return err
	}
	in, err := t.attach(ctx, nw)
	if err != nil {
		return err
	}
	queues, err := sandbox.AddInterface(pid, in.Interface)
	if err == nil {
		err = t.plug(in, sandbox.Devices{Interface: in.Interface, Queues: queues})
	}
	if err != nil {
		t.unplug(in)
		return fmt.Errorf("connect container %s to network %s: %w", t.Name(), nw.Target, err)
	}
	t.updateHosts(ctx)
	return nil
}

// plug connects an interface that was added to a running task.
func (t *Task) plug(in *networkInterface, dev sandbox.Devices) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.state.live() {
		return overlay.ErrLeftSwarm
	}
	if err := t.connectDeviceLocked(in, dev, t.session); err != nil {
		return err
	}
	return t.renewResolverLocked()
}

// Disconnect removes the interface on a network from a running task, if it has one.
func (t *Task) Disconnect(ctx context.Context, networkID string) error {
	t.mu.Lock()
	list, pid := t.interfaces.attached(), t.init.PID
	t.mu.Unlock()
	i := slices.IndexFunc(list, func(in *networkInterface) bool { return in.NetworkID == networkID })
	if i < 0 {
		return nil
	}
	t.unplug(list[i])
	t.updateHosts(ctx)
	if list[i].hotplugged {
		return nil // it went with its queues
	}
	return sandbox.RemoveInterface(pid, list[i].Name)
}

// unplug removes an interface and frees its address.
func (t *Task) unplug(in *networkInterface) {
	t.mu.Lock()
	t.interfaces = slices.DeleteFunc(t.interfaces, func(o *networkInterface) bool { return o == in })
	t.disconnectDeviceLocked(in)
	if t.state.live() {
		t.warn("restart its resolver", t.renewResolverLocked())
		t.membership.ReleaseFor(in.NetworkID, t.id)
	}
	t.mu.Unlock()
	if id := in.attachment.TaskID; id != "" {
		t.releaseAddresses(id)
	}
}

// updateHosts writes the present addresses of a running task to its /etc/hosts, as Docker does.
func (t *Task) updateHosts(ctx context.Context) {
	const file = "/etc/hosts"
	if t.spec.ReadOnly || slices.ContainsFunc(t.spec.Mounts, func(m cluster.TaskMount) bool { return m.Target == file }) {
		return
	}
	t.mu.Lock()
	box, pid := t.sandboxLocked(), t.init.PID
	box.Interfaces = nil
	for _, in := range t.interfaces {
		box.Interfaces = append(box.Interfaces, in.Interface)
	}
	t.mu.Unlock()
	root, err := containerfs.Open(pid)
	if err == nil {
		defer root.Close() //nolint:errcheck // a folder's descriptor
		err = t.runner.cfg.Images.FileWorker().Edit(ctx, root, file, box.UpdateHosts)
	}
	t.warn("write its addresses to "+file, err)
}
