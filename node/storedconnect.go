package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/containerfs"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/sandbox"
)

// reconnect restores the interfaces that a container got while it ran, after a restart
// of the node.
func (c *storedContainers) reconnect(s *storedContainer, st *sandboxState) {
	if s.isolated() {
		return
	}
	c.sandboxes.mu.Lock()
	has := make(map[string]bool)
	for _, in := range st.attachments() {
		has[in.NetworkName] = true
	}
	c.sandboxes.mu.Unlock()
	for _, name := range s.networkOrder() {
		if has[name] {
			continue
		}
		if err := c.connectLate(context.Background(), s, st, name, s.Networks[name]); err != nil {
			c.log.Warn("cannot connect a container to a network again", "container", s.Name, "network", name, "error", err)
		}
	}
}

// ConnectContainer implements api.StoredContainers.
func (c *storedContainers) ConnectContainer(ctx context.Context, nw network.Network, id string, settings *network.EndpointSettings) error {
	s, err := c.find(id)
	if err != nil {
		return err
	}
	if _, err := interfaceName(settings); err != nil {
		return err
	}
	s.op.Lock() // a start has already read its networks
	defer s.op.Unlock()
	c.mu.Lock()
	st, had := s.st, s.Networks[nw.Name] != nil
	mode := s.HostConfig.NetworkMode
	c.mu.Unlock()
	switch {
	case mode == network.NetworkHost || nw.Name == network.NetworkHost && nw.Scope == overlay.ScopeLocal:
		return cerrdefs.ErrInvalidArgument.WithMessage("container cannot be connected to host network or disconnected from it: create it with --network host")
	case mode.IsContainer():
		return cerrdefs.ErrInvalidArgument.WithMessage("container sharing network namespace with another container or host cannot be connected to any other network")
	case st != nil && had:
		return cerrdefs.ErrPermissionDenied.WithMessage(fmt.Sprintf("endpoint with name %s already exists in network %s", s.Name, nw.Name))
	case st != nil:
		if err := c.connectLate(ctx, s, st, nw.Name, settings); err != nil {
			return err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.Networks = maps.Clone(s.Networks)
	s.Networks[nw.Name] = settings
	if len(s.Networks) > 1 {
		delete(s.Networks, network.NetworkNone)
	}
	if s.HostConfig.NetworkMode == network.NetworkNone {
		s.HostConfig.NetworkMode = "" // from now on it has networks
	}
	c.saveLocked(s)
	return nil
}

// connectLate adds an interface to a running container.
func (c *storedContainers) connectLate(ctx context.Context, s *storedContainer, st *sandboxState, name string, settings *network.EndpointSettings) error {
	m, err := c.sandboxes.inSwarm()
	if err != nil {
		return err
	}
	if !st.Spec.Resolver {
		return cerrdefs.ErrInvalidArgument.WithMessage("a container that was started without a network can be connected only while it is stopped: stop it first")
	}
	if err := c.attachNetwork(ctx, m, st, name, settings); err != nil {
		return err
	}
	c.sandboxes.mu.Lock()
	in := st.interfaces[len(st.interfaces)-1]
	in.late = true
	pid := st.Init.PID
	c.sandboxes.mu.Unlock()
	queues, err := sandbox.AddInterface(pid, in.Interface)
	if err == nil {
		err = c.sandboxes.connectLate(st, in, sandbox.Devices{Interface: in.Interface, Queues: queues})
	}
	if err != nil {
		c.sandboxes.removeInterface(st, in)
		return fmt.Errorf("connect container %s to network %s: %w", s.Name, name, err)
	}
	c.updateHosts(ctx, s, st)
	return nil
}

// updateHosts writes the present addresses of a running container to its /etc/hosts, as
// Docker does.
func (c *storedContainers) updateHosts(ctx context.Context, s *storedContainer, st *sandboxState) {
	const file = "/etc/hosts"
	c.sandboxes.mu.Lock()
	spec, pid := st.Spec, st.Init.PID
	for _, in := range st.interfaces {
		spec.Interfaces = append(spec.Interfaces, in.Interface)
	}
	c.sandboxes.mu.Unlock()
	if s.HostConfig.ReadonlyRootfs || slices.ContainsFunc(s.Mounts, func(m storedMount) bool { return m.Destination == file }) {
		return
	}
	root, err := containerfs.Open(pid)
	if err == nil {
		defer root.Close() //nolint:errcheck // a folder's descriptor
		err = c.images.FileWorker().Edit(ctx, root, file, spec.UpdateHosts)
	}
	if err != nil {
		c.log.Warn("the hosts file of a container has its old addresses", "container", s.Name, "error", err)
	}
}

// connectLate connects an interface that was added to a running sandbox.
func (s *sandboxes) connectLate(st *sandboxState, in *networkInterface, dev sandbox.Devices) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if st.ended() || s.member == nil {
		return overlay.ErrLeftSwarm
	}
	if err := s.connectDeviceLocked(st, in, dev, st.session); err != nil {
		return err
	}
	return s.renewResolverLocked(st)
}

// removeInterface removes an interface from a sandbox and frees its address.
func (s *sandboxes) removeInterface(st *sandboxState, in *networkInterface) {
	s.mu.Lock()
	st.interfaces = slices.DeleteFunc(slices.Clone(st.interfaces), func(o *networkInterface) bool { return o == in })
	m := s.member
	var err error
	if in.port != nil && m != nil {
		err = errors.Join(m.RemoveEndpoint(in.NetworkID, in.EndpointID), in.port.Close())
		in.port = nil
	}
	if !st.ended() && m != nil {
		err = errors.Join(err, s.renewResolverLocked(st))
		m.ReleaseFor(in.NetworkID, st.Spec.ID)
	}
	s.mu.Unlock()
	if in.attachment.TaskID != "" {
		err = errors.Join(err, s.overlay.ReleaseAddress(in.attachment.TaskID))
	}
	if err != nil {
		s.log.Warn("cannot remove an interface from a sandbox", "sandbox", st.Spec.Name, "network", in.NetworkName, "error", err)
	}
}

// DisconnectContainer implements api.StoredContainers.
func (c *storedContainers) DisconnectContainer(ctx context.Context, nw network.Network, id string) error {
	s, err := c.find(id)
	if err != nil {
		return err
	}
	s.op.Lock()
	defer s.op.Unlock()
	c.mu.Lock()
	if s.Networks[nw.Name] == nil {
		c.mu.Unlock()
		return cerrdefs.ErrPermissionDenied.WithMessage(fmt.Sprintf("container %s is not connected to network %s", id, nw.Name))
	}
	if s.HostConfig.NetworkMode == network.NetworkHost {
		c.mu.Unlock()
		return cerrdefs.ErrInvalidArgument.WithMessage("cannot disconnect container from host network - container was created in host network mode")
	}
	s.Networks = maps.Clone(s.Networks)
	delete(s.Networks, nw.Name)
	st := s.st
	c.saveLocked(s)
	c.mu.Unlock()
	if st == nil {
		return nil
	}
	c.sandboxes.mu.Lock()
	i := slices.IndexFunc(st.interfaces, func(in *networkInterface) bool { return in.NetworkID == nw.ID })
	if i < 0 {
		c.sandboxes.mu.Unlock()
		return nil
	}
	in, pid := st.interfaces[i], st.Init.PID
	c.sandboxes.mu.Unlock()
	c.sandboxes.removeInterface(st, in)
	c.updateHosts(ctx, s, st)
	if in.late {
		return nil // it went with its queues
	}
	return sandbox.RemoveInterface(pid, in.Name)
}
