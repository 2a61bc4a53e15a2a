package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/node/overlay"
)

// isolated reports whether the container has no network, or shares one.
func (s *storedContainer) isolated() bool {
	mode := s.HostConfig.NetworkMode
	return mode == network.NetworkHost || mode == network.NetworkNone || mode.IsContainer() || s.Config.NetworkDisabled || len(s.Networks) == 0
}

// nameNetworks replaces the IDs of a new container's networks by names, and adds the
// network of --network.
func (c *storedContainers) nameNetworks(ctx context.Context, rec *storedRecord) {
	names := make(map[string]string)
	if list, err := c.sandboxes.overlay.Swarm.GetNetworks(ctx); err == nil {
		for _, n := range list {
			names[n.ID] = n.Name
		}
	}
	for _, n := range c.networks.List() {
		names[n.ID] = n.Name
	}
	known := func(term string) string { return overlay.NetworkName(names, term) }
	networks := make(map[string]*network.EndpointSettings, len(rec.Networks)+1)
	for term, settings := range rec.Networks {
		networks[known(term)] = settings
	}
	mode := rec.HostConfig.NetworkMode
	if !mode.IsContainer() && networks[known(string(mode))] == nil {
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

// networkOrder returns the networks in the order of the interfaces. The network of
// --network comes first.
func (s *storedContainer) networkOrder() []string {
	names := slices.Sorted(maps.Keys(s.Networks))
	first := string(s.HostConfig.NetworkMode)
	slices.SortStableFunc(names, func(a, b string) int {
		return cmp.Or(cmp.Compare(s.Networks[b].GwPriority, s.Networks[a].GwPriority), compareFirst(a, b, first))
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

// attachNetworks adds a container's interfaces and published ports.
func (c *storedContainers) attachNetworks(ctx context.Context, m *overlay.Membership, s *storedContainer, st *sandboxState) error {
	if s.isolated() {
		return nil
	}
	c.mu.Lock()
	names, networks := s.networkOrder(), maps.Clone(s.Networks)
	c.mu.Unlock()
	for _, name := range names {
		if err := c.attachNetwork(ctx, m, st, name, networks[name]); err != nil {
			return err
		}
	}
	if err := c.sandboxes.complete(m, st); err != nil {
		return err
	}
	return c.publishPorts(m, s, st)
}

// attachNetwork adds an interface on a local network or a network of the swarm.
func (c *storedContainers) attachNetwork(ctx context.Context, m *overlay.Membership, st *sandboxState, name string, settings *network.EndpointSettings) error {
	var want, want6 netip.Addr
	if settings.IPAMConfig != nil {
		want, want6 = settings.IPAMConfig.IPv4Address, settings.IPAMConfig.IPv6Address
	}
	nw, local := c.networks.Find(name)
	var err error
	switch {
	case !local && want6.IsValid():
		return cerrdefs.ErrInvalidArgument.WithMessage("networks of the swarm have only IPv4 addresses: leave --ip6 out, or use a network of driver bridge with --ipv6")
	case !local:
		err = c.sandboxes.attachNetwork(ctx, m, st, types.AttachNetwork{Target: name, IP: want, Aliases: settings.Aliases})
	case nw.Driver != overlay.DriverBridge:
		return cerrdefs.ErrInvalidArgument.WithMessage("container cannot be connected to multiple networks with one of the networks in private (none) mode")
	case (want.IsValid() || want6.IsValid()) && name == network.NetworkBridge:
		return cerrdefs.ErrInvalidArgument.WithMessage("invalid endpoint settings:\nuser specified IP address is supported on user defined networks only")
	default:
		err = c.attachLocal(m, st, nw.ID, []netip.Addr{want, want6}, settings.Aliases)
	}
	if err != nil {
		return err
	}
	c.sandboxes.mu.Lock()
	defer c.sandboxes.mu.Unlock()
	in := st.interfaces[len(st.interfaces)-1]
	in.attachment.Links = linkNames(settings.Links)
	if name, err := interfaceName(settings); err == nil && name != "" {
		in.Name = name
	}
	if len(settings.MacAddress) == len(in.MAC) {
		copy(in.MAC[:], settings.MacAddress)
	}
	return nil
}

// linkNames returns the names in links, with the containers that they refer to.
func linkNames(links []string) map[string]string {
	names := make(map[string]string, len(links))
	for _, l := range links {
		name, alias := splitLink(l)
		names[alias] = name
	}
	return names
}

func (c *storedContainers) attachLocal(m *overlay.Membership, st *sandboxState, id string, want []netip.Addr, aliases []string) error {
	att, err := c.networks.Acquire(id, st.Spec.ID, want...)
	if err != nil {
		return err
	}
	if err := c.sandboxes.addInterface(m, st, attachment{Attachment: att, Aliases: aliases}); err != nil {
		c.networks.Release(id, st.Spec.ID)
		return err
	}
	return nil
}

// publishPorts opens the published ports of a container.
func (c *storedContainers) publishPorts(m *overlay.Membership, s *storedContainer, st *sandboxState) error {
	var open []api.ContainerPort
	bindings := maps.Clone(s.HostConfig.PortBindings)
	if s.HostConfig.PublishAllPorts {
		for port := range s.Config.ExposedPorts {
			if _, ok := bindings[port]; !ok {
				bindings[port] = []network.PortBinding{{}}
			}
		}
	}
	ports := slices.SortedFunc(maps.Keys(bindings), func(a, b network.Port) int { return strings.Compare(a.String(), b.String()) })
	for _, port := range ports {
		for _, b := range bindings[port] {
			p, err := c.publishPort(m, st, port, b)
			if err != nil {
				return err
			}
			open = append(open, p)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.Ports = open
	return nil
}

// publishPort opens one published port: the requested one, one of a range, or any free
// one.
func (c *storedContainers) publishPort(m *overlay.Membership, st *sandboxState, port network.Port, b network.PortBinding) (p api.ContainerPort, err error) {
	p = api.ContainerPort{Protocol: string(port.Proto()), Target: port.Num(), HostIP: b.HostIP}
	if !p.HostIP.IsValid() {
		p.HostIP = netip.IPv4Unspecified()
	}
	wanted := []uint16{0}
	if b.HostPort != "" {
		r, err := network.ParsePortRange(b.HostPort)
		if err != nil {
			return p, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("invalid port specification: %q", b.HostPort))
		}
		wanted = nil
		for one := range r.All() {
			wanted = append(wanted, one.Num())
		}
	}
	for _, p.Published = range wanted {
		if p.Published, err = c.openPort(m, st, p); err == nil {
			return p, nil
		}
	}
	return p, cerrdefs.ErrUnknown.WithMessage(fmt.Sprintf("failed to set up container networking: driver failed programming external connectivity: %v", err))
}

// openPort serves a published port until the container ends. It returns the port's
// number, which differs from the requested one if this user may not open that.
func (c *storedContainers) openPort(m *overlay.Membership, st *sandboxState, p api.ContainerPort) (published uint16, err error) {
	protocol := directory.TCP
	switch p.Protocol {
	case "udp":
		protocol = directory.UDP
	case "sctp":
		return 0, errors.New("only TCP and UDP ports can be published")
	}
	forward, release, err := c.tasks.forwardPort(m, st, directory.Port{Protocol: protocol, Target: p.Target, Published: p.Published}, p.HostIP)
	if err != nil {
		return 0, err
	}
	c.sandboxes.mu.Lock()
	defer c.sandboxes.mu.Unlock()
	if st.ended() {
		release()
		return 0, overlay.ErrLeftSwarm
	}
	st.task.ports = append(st.task.ports, release)
	return forward.Number(), nil
}

// republish opens the published ports of a container that survived an earlier run of
// the node.
func (c *storedContainers) republish(s *storedContainer, st *sandboxState) {
	m, err := c.sandboxes.inSwarm()
	if err != nil {
		return // it ends with the membership
	}
	for _, p := range s.Ports {
		if _, err := c.openPort(m, st, p); err != nil {
			c.log.Error("cannot publish a port of a container again", "container", s.Name, "port", p.Published, "error", err)
		}
	}
}

// links returns the environment variables and the lines of /etc/hosts for a container's
// links on the default network, which has no DNS names. The linked containers must run.
func (c *storedContainers) links(s *storedContainer) (env, hosts []string, err error) {
	if s.HostConfig.NetworkMode != network.NetworkBridge {
		return nil, nil, nil // on other networks the resolver knows the links
	}
	for _, l := range s.HostConfig.Links {
		name, alias := splitLink(l)
		to := c.named(name)
		if to == nil {
			return nil, nil, cerrdefs.ErrNotFound.WithMessage("could not get container for " + name + ": No such container: " + name)
		}
		addr := c.firstAddress(to)
		if !addr.IsValid() {
			return nil, nil, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("Cannot link to a non running container: /%s AS /%s/%s", to.Name, s.Name, alias))
		}
		hosts = append(hosts, strings.Join(slices.Compact([]string{addr.String(), alias, to.ID[:12], to.Name}), " "))
		env = append(env, linkEnv(alias, s.Name, to, addr.String())...)
	}
	return env, hosts, nil
}

// firstAddress returns a container's address on its first network.
func (c *storedContainers) firstAddress(s *storedContainer) netip.Addr {
	c.mu.Lock()
	st := s.st
	c.mu.Unlock()
	if st == nil {
		return netip.Addr{}
	}
	c.sandboxes.mu.Lock()
	defer c.sandboxes.mu.Unlock()
	if attached := st.attachments(); len(attached) > 0 {
		return attached[0].Addrs[0].Addr()
	}
	return netip.Addr{}
}
