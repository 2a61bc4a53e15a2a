package stackfile

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

const defaultNetwork = "default"

// networksOf returns the networks that a service joins, by their keys.
func networksOf(s *types.ServiceConfig) map[string]*types.ServiceNetworkConfig {
	if len(s.Networks) == 0 {
		return map[string]*types.ServiceNetworkConfig{defaultNetwork: nil}
	}
	return s.Networks
}

// attachments returns the networks of a service.
func (c *converter) attachments(s *types.ServiceConfig) (list []swarm.NetworkAttachmentConfig, err error) {
	switch s.NetworkMode {
	case "":
	case network.NetworkNone:
		return c.attachToNone(s)
	case network.NetworkHost, network.NetworkBridge, network.NetworkDefault:
		c.ignore(s.Name, "network_mode", "")
	default:
		return nil, unsupported("network_mode: "+s.NetworkMode, `each task has its own network namespace: use the key networks, or run the file with "ovnd compose"`)
	}
	networks := networksOf(s)
	names := c.namesOf(s)
	for _, key := range sortedKeys(networks) {
		defined, isDefined := c.typed.Networks[key]
		if !isDefined && key != defaultNetwork {
			return nil, undefined("network", key, c.typed.Networks)
		}
		c.usedNetworks[key] = true
		own := valueOf(networks[key])
		a := swarm.NetworkAttachmentConfig{Target: c.scoped(key, defined.Name, defined.External), Aliases: own.Aliases, DriverOpts: own.DriverOpts}
		if container.NetworkMode(a.Target).IsUserDefined() {
			a.Aliases = slices.Concat(a.Aliases, names)
		}
		if err := c.fixAddr(&a, s.Name, own.Ipv4Address, &defined); err != nil {
			return nil, err
		}
		list = append(list, a)
	}
	slices.SortFunc(list, func(a, b swarm.NetworkAttachmentConfig) int { return strings.Compare(a.Target, b.Target) })
	return list, nil
}

// attachToNone gives a service an internal network of its own. A task without any network would reach the outside.
func (c *converter) attachToNone(s *types.ServiceConfig) ([]swarm.NetworkAttachmentConfig, error) {
	deploy := valueOf(s.Deploy)
	switch {
	case len(s.Networks) > 0:
		return nil, errors.New("network_mode: none and networks exclude each other: remove one")
	case s.GetScale() > 1, strings.HasPrefix(deploy.Mode, "global"):
		return nil, unsupported("network_mode: none with several tasks", "they would reach each other: use a network with internal: true")
	}
	key := strings.ReplaceAll(s.Name, ".", "-") + "_none"
	c.closedNetworks = append(c.closedNetworks, key)
	return []swarm.NetworkAttachmentConfig{{Target: c.scoped(key, "", false)}}, nil
}

// fixAddr gives a service the address of the key ipv4_address, if there is one.
func (c *converter) fixAddr(a *swarm.NetworkAttachmentConfig, service, text string, n *types.NetworkConfig) error {
	addr, err := netip.ParseAddr(text)
	switch {
	case text == "":
	case err != nil || !addr.Is4():
		return fmt.Errorf("ipv4_address %q: want an address such as 10.1.0.10", text)
	case c.isCompose && bool(n.External):
		c.ignore(service, "networks.ipv4_address", "a test creates the external network itself, with another subnet")
	default:
		options := map[string]string{model.OptionFixedAddr: addr.String()}
		maps.Copy(options, a.DriverOpts)
		a.DriverOpts = options
	}
	return nil
}

// namesOf returns the aliases that a service has on all its networks.
func (c *converter) namesOf(s *types.ServiceConfig) []string {
	if !c.isCompose {
		if s.ContainerName != "" {
			c.ignore(s.Name, "container_name", "")
		}
		if len(s.Links) > 0 {
			c.ignore(s.Name, "links", "")
		}
		return []string{s.Name}
	}
	names := []string{s.Name, s.ContainerName, s.Hostname}
	for _, other := range c.typed.Services {
		for _, link := range other.Links {
			if target, alias, _ := strings.Cut(link, ":"); target == s.Name {
				names = append(names, alias)
			}
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == "" || name == c.serviceName(s.Name) || isTemplate(name) })
	slices.Sort(names)
	return slices.Compact(names)
}

// isTemplate reports whether SwarmKit expands a text for each task.
func isTemplate(text string) bool { return strings.Contains(text, "{{") }

// addNetworks adds the networks that services use.
func (c *converter) addNetworks() error {
	for _, key := range sortedKeys(c.usedNetworks) {
		defined := c.typed.Networks[key]
		name := c.scoped(key, defined.Name, defined.External)
		isPredefined := !container.NetworkMode(name).IsUserDefined()
		isExternal := bool(defined.External) && !c.isCompose // a new swarm has no networks
		request, err := c.network(key, name, &defined)
		switch {
		case err != nil:
		case isPredefined && defined.Internal:
			err = fmt.Errorf("%s cannot be internal: give the network another name", name)
		case isPredefined && bool(defined.External):
		case isExternal:
			c.stack.ExternalNetworks = append(c.stack.ExternalNetworks, ExternalNetwork{name, request.Internal, isEncrypted(&request)})
		default:
			err = c.addNetwork(&request)
		}
		if err != nil {
			return fmt.Errorf("network %s: %w", key, err)
		}
	}
	for _, key := range c.closedNetworks {
		name := c.scoped(key, "", false)
		if slices.ContainsFunc(c.stack.Networks, func(n network.CreateRequest) bool { return n.Name == name }) {
			return fmt.Errorf("network %s has the name that network_mode: none needs: rename it", name)
		}
		c.stack.Networks = append(c.stack.Networks, network.CreateRequest{Name: name, Driver: "overlay", Labels: c.labels(nil), Internal: true})
	}
	return nil
}

// addNetwork adds a network, unless another key of the files has the same name and protection.
func (c *converter) addNetwork(request *network.CreateRequest) error {
	i := slices.IndexFunc(c.stack.Networks, func(n network.CreateRequest) bool { return n.Name == request.Name })
	if i < 0 {
		c.stack.Networks = append(c.stack.Networks, *request)
	} else if first := &c.stack.Networks[i]; request.Internal && !first.Internal || isEncrypted(request) && !isEncrypted(first) {
		return fmt.Errorf("another network has the name %s too, but is not as internal or encrypted: give both the same settings", request.Name)
	}
	return nil
}

func isEncrypted(request *network.CreateRequest) bool {
	_, ok := request.Options[directory.OptionEncrypted]
	return ok
}

func (c *converter) network(key, name string, n *types.NetworkConfig) (request network.CreateRequest, err error) {
	request = network.CreateRequest{
		Name: name, Driver: n.Driver, Options: maps.Clone(n.DriverOpts), Labels: c.labels(n.Labels),
		Internal: n.Internal, Attachable: n.Attachable || c.isCompose,
	}
	if n.Driver == "" || n.Driver == "bridge" {
		request.Driver = "overlay" // services can use no other
	}
	if n.Driver == "bridge" && !c.isCompose && !bool(n.External) {
		c.warn("network %s: driver bridge becomes overlay, so that services on all nodes can use it", key)
	}
	if n.EnableIPv4 != nil && !*n.EnableIPv4 {
		return request, unsupported("enable_ipv4: false", reasons["enable_ipv6"]+": remove it")
	}
	ignored, err := dockerfields.CheckBridge(n.DriverOpts, n.Internal)
	if err != nil {
		return request, err
	}
	for option := range n.DriverOpts {
		if strings.HasPrefix(option, dockerfields.BridgePrefix) {
			delete(request.Options, option)
			if slices.Contains(ignored, option) {
				c.ignoreIn(ignoredKey{"networks", "driver_opts." + option, "the network is an overlay"}, key)
			}
		}
	}
	if n.Ipam.Driver != "" || len(n.Ipam.Config) > 0 {
		request.IPAM, err = c.ipam(key, &n.Ipam)
	}
	return request, err
}

func (c *converter) ipam(key string, from *types.IPAMConfig) (*network.IPAM, error) {
	ipam := &network.IPAM{Driver: from.Driver}
	for _, pool := range from.Config {
		var to network.IPAMConfig
		err := errors.Join( // an empty text gives the zero value
			to.Subnet.UnmarshalText([]byte(pool.Subnet)), to.IPRange.UnmarshalText([]byte(pool.IPRange)), to.Gateway.UnmarshalText([]byte(pool.Gateway)),
		)
		switch {
		case err != nil:
			return nil, fmt.Errorf("ipam.config: want a subnet such as 10.1.0.0/24, and addresses in it: %w", err)
		case to.Subnet.Addr().Is6():
			c.ignoreIn(ignoredKey{"networks", "the subnet " + pool.Subnet, reasons["enable_ipv6"]}, key)
		default:
			ipam.Config = append(ipam.Config, to)
		}
	}
	return ipam, nil
}
