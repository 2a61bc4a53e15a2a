package stackfile

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/docker/go-connections/nat"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

func protocolOf(p types.ServicePortConfig) string { return cmp.Or(strings.ToLower(p.Protocol), "tcp") }

// addPorts publishes a service's ports. One with an address is in host mode, with [label.HostIP].
func (c *converter) addPorts(spec *swarm.ServiceSpec, s *types.ServiceConfig) error {
	if s.NetworkMode == network.NetworkNone && len(s.Ports) > 0 {
		c.ignore(s.Name, "ports", "the service has network_mode: none")
		return nil
	}
	addrs, binding := make(map[string][]string), c.hostBinding(s) // addrs are by label
	for _, p := range s.Ports {
		first, last, err := nat.ParsePortRange(cmp.Or(p.Published, "0"))
		if err != nil {
			return fmt.Errorf("ports: published %q: want a number up to 65535, or a range such as 8000-8010", p.Published)
		}
		addr, _ := netip.ParseAddr(p.HostIP) // the library has checked it, unless it is empty
		addr = cmp.Or(addr, binding)
		// Under `ovnd test` each port listens at localhost only.
		isBound := addr.IsValid() && !addr.IsUnspecified() && !c.isCompose
		if isBound && first != last {
			return fmt.Errorf("ports: %s:%s is a range of published ports for one target: choose one", addr, p.Published)
		}
		port := swarm.PortConfig{Name: p.Name, Protocol: network.IPProtocol(protocolOf(p)), TargetPort: p.Target, PublishMode: swarm.PortConfigPublishMode(cmp.Or(p.Mode, "ingress"))}
		if c.isCompose && spec.EndpointSpec.Mode == swarm.ResolutionModeDNSRR {
			port.PublishMode = swarm.PortConfigPublishModeHost // the ingress needs a VIP
		}
		if key := label.HostIPKey(uint16(first), protocolOf(p)); isBound {
			port.PublishMode = swarm.PortConfigPublishModeHost
			if !slices.Contains(addrs[key], addr.String()) {
				addrs[key] = append(addrs[key], addr.String())
			}
		}
		for number := first; number <= last; number++ {
			port.PublishedPort = uint32(number)
			spec.EndpointSpec.Ports = append(spec.EndpointSpec.Ports, port)
		}
	}
	slices.SortFunc(spec.EndpointSpec.Ports, swarm.PortConfig.Compare)
	spec.EndpointSpec.Ports = slices.Compact(spec.EndpointSpec.Ports) // one for IPv4 and one for IPv6
	if len(addrs) > 0 {
		c.bindPorts(spec, s.Name, addrs)
	}
	c.checkUpdateOrder(spec, s.Name, len(addrs) > 0)
	return nil
}

// hostBinding returns the address that a service's networks give to its ports without one, or the zero Addr.
func (c *converter) hostBinding(s *types.ServiceConfig) netip.Addr {
	for _, key := range sortedKeys(networksOf(s)) {
		addr, _ := dockerfields.HostBinding(c.typed.Networks[key].DriverOpts) // addNetworks reports it
		if addr.IsValid() && !addr.IsUnspecified() {
			return addr
		}
	}
	return netip.Addr{}
}

// bindPorts adds the labels for the addresses of ports. It adds the constraint too, because a manager of Docker would not.
func (c *converter) bindPorts(spec *swarm.ServiceSpec, name string, addrs map[string][]string) {
	c.warn("service %s: a port with an address opens only on the node that runs the task, so each node can run only one task of the service", name)
	task := &spec.TaskTemplate
	for key, list := range addrs {
		task.ContainerSpec.Labels[key] = strings.Join(list, ",")
	}
	task.Placement.Constraints = append(task.Placement.Constraints, model.ConstraintHostIP)
}

// checkUpdateOrder deals with "start-first" where the new task cannot run beside the old one: it would wait for
// ever, unless another node is free. The user of a port with an address has not chosen host mode.
func (c *converter) checkUpdateOrder(spec *swarm.ServiceSpec, name string, hasBoundPorts bool) {
	holdsPort := slices.ContainsFunc(spec.EndpointSpec.Ports, func(p swarm.PortConfig) bool {
		return p.PublishMode == swarm.PortConfigPublishModeHost && p.PublishedPort != 0
	})
	for _, config := range []*swarm.UpdateConfig{spec.UpdateConfig, spec.RollbackConfig} {
		switch {
		case config == nil, config.Order != swarm.UpdateOrderStartFirst:
		case holdsPort && hasBoundPorts, holdsPort && spec.Mode.Global != nil:
			config.Order = swarm.UpdateOrderStopFirst
			c.warn("service %s: order start-first becomes stop-first, because the old task holds its port on the node", name)
		case holdsPort, spec.TaskTemplate.Placement.MaxReplicas == 1:
			c.warn("service %s: with order start-first an update waits for a node without a task of the service, because two of its tasks cannot run on one node", name)
		}
	}
}
