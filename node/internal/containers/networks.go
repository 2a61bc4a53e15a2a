package containers

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// isolated reports whether the container was created without networks, or shares one.
func (rec *record) isolated() bool {
	mode := rec.HostConfig.NetworkMode
	return mode == network.NetworkHost || mode == network.NetworkNone || mode.IsContainer() || rec.Config.NetworkDisabled
}

// nameNetworks replaces the IDs of a new container's networks by names, and adds the
// network of --network. As in Docker, a container that names networks gets the default one
// only if it is among them: the others may be internal.
func (s *Store) nameNetworks(ctx context.Context, rec *record) {
	all := s.cfg.Overlay.Local.List()
	ofSwarm, _ := s.cfg.Overlay.Networks(ctx) // none outside of a swarm
	for i := range ofSwarm {
		all = append(all, ofSwarm[i].Network)
	}
	known := func(term string) string {
		n, _, _ := directory.FindNetwork(all, term, func(n network.Network) (id, name string) { return n.ID, n.Name })
		return cmp.Or(n.Name, term) // the start reports a term that is unknown or ambiguous
	}
	networks := make(map[string]*network.EndpointSettings, len(rec.Networks)+1)
	for term, settings := range rec.Networks {
		networks[known(term)] = settings
	}
	mode := rec.HostConfig.NetworkMode
	onlyNamed := mode == network.NetworkBridge && len(networks) > 0
	if !mode.IsContainer() && !onlyNamed && networks[known(string(mode))] == nil {
		networks[known(string(mode))] = &network.EndpointSettings{}
	}
	if mode.IsContainer() {
		clear(networks)
	}
	if settings := networks[known(string(mode))]; mode.IsUserDefined() && settings != nil {
		for _, l := range rec.HostConfig.Links {
			if !slices.Contains(settings.Links, l) {
				settings.Links = append(settings.Links, l)
			}
		}
	}
	rec.Networks = networks
}

// warnNames returns a warning for each name of a new container that a service has on one of its networks.
func (s *Store) warnNames(ctx context.Context, rec *record) (warnings []string) {
	ofSwarm, _ := s.cfg.Overlay.Networks(ctx) // none outside of a swarm
	for i := range ofSwarm {
		nw := &ofSwarm[i]
		if settings := rec.Networks[nw.Name]; settings != nil {
			names := append([]string{rec.Name}, settings.Aliases...)
			warnings = append(warnings, s.cfg.Overlay.NameWarnings(nw.ID, nw.Name, names, "")...)
		}
	}
	return warnings
}

// networkOrder returns the networks in the order of the interfaces. The network of
// --network comes first.
func (rec *record) networkOrder() []string {
	names := slices.Sorted(maps.Keys(rec.Networks))
	first := string(rec.HostConfig.NetworkMode)
	slices.SortStableFunc(names, func(a, b string) int {
		return cmp.Or(cmp.Compare(rec.Networks[b].GwPriority, rec.Networks[a].GwPriority), compareFirst(a, b, first))
	})
	return names
}

func compareFirst(a, b, first string) int {
	switch first {
	case a:
		return -1
	case b:
		return 1
	}
	return 0
}

// ConnectContainer implements apiserver.StoredContainers.
func (s *Store) ConnectContainer(ctx context.Context, nw network.Network, id string, settings *network.EndpointSettings) error {
	c, err := s.find(id)
	if err != nil {
		return err
	}
	if _, err := interfaceName(settings); err != nil {
		return err
	}
	for _, warning := range warnDriverOptions(settings) { // the response has no field for them
		s.log.Warn("ignoring an option of a network", "container", id, "reason", warning)
	}
	c.op.Lock() // a start has already read its networks
	defer c.op.Unlock()
	rec, t := c.snapshot()
	switch mode := rec.HostConfig.NetworkMode; {
	case mode == network.NetworkHost || nw.Name == network.NetworkHost && nw.Scope == overlay.ScopeLocal:
		return cerrdefs.ErrInvalidArgument.WithMessage("container cannot be connected to host network or disconnected from it: create it with --network host")
	case mode.IsContainer():
		return cerrdefs.ErrInvalidArgument.WithMessage("container sharing network namespace with another container or host cannot be connected to any other network")
	case t != nil && rec.Networks[nw.Name] != nil:
		return cerrdefs.ErrPermissionDenied.WithMessage(fmt.Sprintf("endpoint with name %s already exists in network %s", rec.Name, nw.Name))
	case t != nil:
		if err := t.Connect(ctx, networkRequest(nw.Name, settings)); err != nil {
			return err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	networks := maps.Clone(c.rec.Networks)
	networks[nw.Name] = settings
	if len(networks) > 1 {
		delete(networks, network.NetworkNone)
	}
	hc := *c.rec.HostConfig
	if hc.NetworkMode == network.NetworkNone {
		hc.NetworkMode = "" // from now on it has networks
	}
	c.rec.Networks, c.rec.HostConfig = networks, &hc
	return c.commitLocked()
}

// DisconnectContainer implements apiserver.StoredContainers.
func (s *Store) DisconnectContainer(ctx context.Context, nw network.Network, id string) error {
	c, err := s.find(id)
	if err != nil {
		return err
	}
	c.op.Lock()
	defer c.op.Unlock()
	rec, t := c.snapshot()
	switch {
	case rec.Networks[nw.Name] == nil:
		return cerrdefs.ErrPermissionDenied.WithMessage(fmt.Sprintf("container %s is not connected to network %s", id, nw.Name))
	case rec.HostConfig.NetworkMode == network.NetworkHost:
		return cerrdefs.ErrInvalidArgument.WithMessage("cannot disconnect container from host network - container was created in host network mode")
	}
	networks := maps.Clone(rec.Networks)
	delete(networks, nw.Name)
	c.mu.Lock()
	c.rec.Networks = networks
	err = c.commitLocked()
	c.mu.Unlock()
	if t == nil {
		return err
	}
	return cmp.Or(t.Disconnect(ctx, nw.ID), err)
}
