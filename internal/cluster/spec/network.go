package spec

import (
	"fmt"
	"maps"
	"net/netip"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// OverlayDriver is the driver of the swarm's networks.
const OverlayDriver = "overlay"

// NetworkFromAPI translates an allocated network. It returns an error for one that ovnd
// does not support.
func NetworkFromAPI(n *swarmapi.Network) (model.Network, error) {
	if n == nil || n.DriverState == nil || n.IPAM == nil {
		return model.Network{}, fmt.Errorf("the swarm has not allocated the network yet")
	}
	n = ShowOptions(n)
	nw := model.Network{
		ID:         n.ID,
		Name:       n.Spec.Annotations.Name,
		Options:    maps.Clone(n.DriverState.Options),
		Labels:     maps.Clone(n.Spec.Annotations.Labels),
		Internal:   n.Spec.Internal,
		Attachable: n.Spec.Attachable,
		Ingress:    convert.IsIngressNetwork(n),
	}
	nw.Created, _ = gogotypes.TimestampFromProto(n.Meta.CreatedAt)
	if n.DriverState.Name != OverlayDriver {
		return model.Network{}, fmt.Errorf("network %s has driver %q: ovnd supports overlay networks only", nw.Name, n.DriverState.Name)
	}
	if d := n.Spec.DriverConfig; d != nil {
		// Keep this option even if the allocator drops it.
		if v, ok := d.Options[directory.OptionEncrypted]; ok && nw.Options != nil {
			nw.Options[directory.OptionEncrypted] = v
		}
	}
	opts, err := directory.ParseOptions(nw.Options)
	if err != nil {
		return model.Network{}, fmt.Errorf("network %s: %w", nw.Name, err)
	}
	for _, ic := range n.IPAM.Configs {
		s, err := SubnetFromAPI(ic)
		if err != nil {
			return model.Network{}, fmt.Errorf("network %s: %w", nw.Name, err)
		}
		nw.Subnets = append(nw.Subnets, s)
	}
	// Docker allocates a VXLAN ID for each subnet.
	if len(nw.Subnets) != 1 || len(opts.VNIs) != 1 {
		return model.Network{}, fmt.Errorf("network %s has %d subnets and %d VXLAN IDs: ovnd supports one of each", nw.Name, len(nw.Subnets), len(opts.VNIs))
	}
	nw.VNI = opts.VNIs[0]
	nw.IPRange, _ = netip.ParsePrefix(n.IPAM.Configs[0].Range) // most networks have none
	return nw, nil
}

// SubnetFromAPI parses an allocated subnet and its gateway.
func SubnetFromAPI(ic *swarmapi.IPAMConfig) (directory.Subnet, error) {
	p, err := netip.ParsePrefix(ic.Subnet)
	if err != nil {
		return directory.Subnet{}, fmt.Errorf("subnet: %w", err)
	}
	s := directory.Subnet{Prefix: p.Masked()}
	if ic.Gateway != "" {
		if s.Gateway, err = netip.ParseAddr(ic.Gateway); err != nil {
			return directory.Subnet{}, fmt.Errorf("gateway: %w", err)
		}
	}
	return s, nil
}

// PrefixesFromAPI parses allocated addresses, which carry their subnet's length.
func PrefixesFromAPI(addrs []string) ([]netip.Prefix, error) {
	out := make([]netip.Prefix, 0, len(addrs))
	for _, a := range addrs {
		p, err := netip.ParsePrefix(a)
		if err != nil {
			return nil, fmt.Errorf("address from the swarm's allocator: %w", err)
		}
		out = append(out, p)
	}
	return out, nil
}

// NetworkToAPI reverses NetworkFromAPI, for the networks that a worker knows.
func NetworkToAPI(n model.Network) *swarmapi.Network {
	out := &swarmapi.Network{
		ID: n.ID,
		Spec: swarmapi.NetworkSpec{
			Annotations: swarmapi.Annotations{Name: n.Name, Labels: n.Labels},
			Internal:    n.Internal,
			Attachable:  n.Attachable,
			Ingress:     n.Ingress,
		},
		DriverState: &swarmapi.Driver{Name: OverlayDriver, Options: n.Options},
		IPAM:        &swarmapi.IPAMOptions{Driver: &swarmapi.Driver{Name: "default"}},
	}
	out.Meta.CreatedAt, _ = gogotypes.TimestampProto(n.Created)
	for _, s := range n.Subnets {
		ic := &swarmapi.IPAMConfig{Subnet: s.Prefix.String()}
		if s.Gateway.IsValid() {
			ic.Gateway = s.Gateway.String()
		}
		out.IPAM.Configs = append(out.IPAM.Configs, ic)
	}
	return out
}

// PickNetwork finds a network as dockerd does: by ID, else by name, else by ID prefix.
// Several matches are an error.
func PickNetwork(nets []*swarmapi.Network, input string) (*swarmapi.Network, error) {
	n, found, err := directory.FindNetwork(nets, input, func(n *swarmapi.Network) (id, name string) { return n.ID, n.Spec.Annotations.Name })
	switch {
	case err != nil:
		return nil, invalid("%v", err)
	case !found:
		return nil, model.NotFoundError{Kind: model.KindNetwork, Name: input}
	}
	return n, nil
}
