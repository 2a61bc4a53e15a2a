package cluster

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// This file checks requests to create a network: on their own, and against the swarm.

// maxSubnetSize is the longest prefix: it leaves eight addresses. In a smaller
// subnet gateway, VIPs and nodes would leave none for tasks.
const maxSubnetSize = 29

// predefined are the names of the networks that each Docker host has.
var predefined = []string{"bridge", "host", "none", "default"}

// checkNetworkRequest checks and completes a request: it sets the driver and masks the host bits of subnets. Errors use
// Docker's wording where Docker has the same error. It also refuses networks that dockerd accepts but that never work.
func checkNetworkRequest(req *network.CreateRequest) (warnings []string, err error) {
	if err := checkKind(req); err != nil {
		return nil, err
	}
	opts, err := directory.ParseOptions(req.Options)
	if err != nil {
		return nil, errdefs.InvalidParameter(err)
	}
	if opts.Multicast && req.Ingress {
		return nil, invalid("the ingress network cannot have multicast, because it joins all services that publish ports: leave out option %s", directory.OptionMulticast)
	}
	if opts.DefaultRoute && (req.Ingress || req.Internal) {
		return nil, invalid("an internal or ingress network has no default route: leave out option %s", directory.OptionDefaultRoute)
	}
	for key := range req.Labels {
		if option, ok := directory.OptionOf(key); ok {
			return nil, invalid("label %s is reserved: use option %s", key, option)
		}
	}
	if err := label.CheckKeys(label.OnNetwork, req.Labels, nil); err != nil {
		return nil, errdefs.InvalidParameter(err)
	}
	if len(opts.VNIs) > 1 {
		return nil, invalid("option %s names %d VXLAN IDs: a network has one subnet and takes one", directory.OptionVNIs, len(opts.VNIs))
	}
	if req.IPAM == nil || len(req.IPAM.Config) == 0 {
		return nil, checkVTEPAddrs(opts, netip.Prefix{})
	}
	if n := len(req.IPAM.Config); n > 1 {
		return nil, invalid("network %s has %d subnets: a network takes one --subnet", req.Name, n)
	}
	req.IPAM = &network.IPAM{Driver: req.IPAM.Driver, Options: req.IPAM.Options, Config: slices.Clone(req.IPAM.Config)}
	cfg := &req.IPAM.Config[0]
	warnings, err = checkIPAM(cfg)
	if err != nil {
		return nil, errdefs.InvalidParameter(fmt.Errorf("invalid network config:\n%w", err))
	}
	subnet := directory.Subnet{Prefix: cfg.Subnet, Gateway: cfg.Gateway}
	if !subnet.Gateway.IsValid() {
		subnet.Gateway = cfg.Subnet.Addr().Next() // as the allocator does
	}
	if err := opts.CheckSubnets([]directory.Subnet{subnet}); err != nil {
		return nil, errdefs.InvalidParameter(err)
	}
	return warnings, checkVTEPAddrs(opts, cfg.IPRange)
}

// checkKind refuses kinds of networks that ovnd does not support.
func checkKind(req *network.CreateRequest) error {
	switch name := req.Name; {
	case name == "" || strings.TrimSpace(name) == "":
		return errdefs.InvalidParameter(errors.New("invalid name: name is empty"))
	case name == "container" || strings.HasPrefix(name, "container:"):
		return errdefs.Forbidden(fmt.Errorf("network name %q is reserved and cannot be created", name))
	case slices.Contains(predefined, name):
		return errdefs.Forbidden(fmt.Errorf("%s is a pre-defined network and cannot be created", name))
	}
	if req.Driver == "" {
		req.Driver = spec.OverlayDriver
	}
	hasConfigFrom := req.ConfigFrom != nil && req.ConfigFrom.Network != ""
	switch {
	case req.ConfigOnly || hasConfigFrom:
		return errdefs.NotImplemented(errors.New("configuration-only networks are not supported: leave out --config-only and --config-from"))
	case req.Driver == "macvlan", req.Driver == "ipvlan":
		return invalid("driver %s is not supported, because only root may attach containers to an interface of the machine: "+
			"use driver bridge, and publish the ports that other machines need", req.Driver)
	case req.Driver != spec.OverlayDriver:
		return errdefs.NotFound(fmt.Errorf("plugin %q not found: use --driver overlay", req.Driver))
	case req.Scope == "local":
		return errdefs.Forbidden(fmt.Errorf("cannot downgrade network scope for %s networks", req.Driver))
	case req.Scope != "" && req.Scope != "swarm" && req.Scope != "global":
		return invalid("invalid scope %q: an overlay network has scope swarm", req.Scope)
	case req.EnableIPv4 != nil && !*req.EnableIPv4:
		return invalid("an overlay network needs IPv4: the swarm's allocator hands out IPv4 addresses only")
	case req.EnableIPv6 != nil && *req.EnableIPv6:
		return errdefs.NotImplemented(errors.New("IPv6 is not available inside overlay networks: the swarm's allocator hands out IPv4 addresses only; leave out --ipv6"))
	case req.IPAM != nil && req.IPAM.Driver != "" && req.IPAM.Driver != "default":
		return errdefs.NotFound(fmt.Errorf("plugin %q not found: only the default IPAM driver is supported", req.IPAM.Driver))
	}
	return nil
}

// checkIPAM checks subnet, range and gateway, and masks the host bits.
func checkIPAM(cfg *network.IPAMConfig) (warnings []string, err error) {
	if !cfg.Subnet.IsValid() {
		return nil, errors.New("every ip-range or gateway must have a corresponding subnet")
	}
	if masked := cfg.Subnet.Masked(); masked != cfg.Subnet {
		warnings = append(warnings, fmt.Sprintf("subnet %s has host bits set: using %s", cfg.Subnet, masked))
		cfg.Subnet = masked
	}
	if r := cfg.IPRange; r.IsValid() && r.Masked() != r {
		warnings = append(warnings, fmt.Sprintf("ip-range %s has host bits set: using %s", r, r.Masked()))
		cfg.IPRange = r.Masked()
	}
	subnet := cfg.Subnet
	if !subnet.Addr().Is4() {
		return nil, fmt.Errorf("invalid subnet %s: the swarm's allocator hands out IPv4 addresses only", subnet)
	}
	if subnet.Bits() > maxSubnetSize {
		return nil, fmt.Errorf("invalid subnet %s: too small, because gateway and nodes need addresses too; /%d is the smallest", subnet, maxSubnetSize)
	}
	if a := subnet.Addr(); a.IsUnspecified() || a.IsLoopback() || a.IsMulticast() || a.IsLinkLocalUnicast() || a.As4()[0] >= 240 || a.As4()[0] == 0 {
		return nil, fmt.Errorf("invalid subnet %s: these are not addresses for hosts", subnet)
	}
	if len(cfg.AuxAddress) > 0 {
		return nil, errors.New("auxiliary addresses are not reserved in a swarm: keep addresses free with --ip-range")
	}
	return warnings, errors.Join(checkRange(cfg.IPRange, subnet), checkGateway(cfg.Gateway, subnet))
}

func checkRange(r, subnet netip.Prefix) error {
	switch {
	case !r.IsValid():
		return nil
	case !r.Addr().Is4():
		return fmt.Errorf("invalid ip-range %s: parent subnet is an IPv4 block", r)
	case r.Bits() < subnet.Bits():
		return fmt.Errorf("invalid ip-range %s: CIDR block is bigger than its parent subnet %s", r, subnet)
	case !subnet.Overlaps(r):
		return fmt.Errorf("invalid ip-range %s: parent subnet %s doesn't contain ip-range", r, subnet)
	}
	return nil
}

func checkGateway(gw netip.Addr, subnet netip.Prefix) error {
	switch {
	case !gw.IsValid():
		return nil
	case !gw.Is4():
		return fmt.Errorf("invalid gateway %s: parent subnet is an IPv4 block", gw)
	case !subnet.Contains(gw):
		return fmt.Errorf("invalid gateway %s: parent subnet %s doesn't contain this address", gw, subnet)
	case gw == subnet.Addr() || gw == broadcastAddr(subnet):
		return fmt.Errorf("invalid gateway %s: it is the network or broadcast address of %s", gw, subnet)
	}
	return nil
}

// checkVTEPAddrs refuses addresses behind static VTEPs that the allocator may give to a task, because it does not know them.
func checkVTEPAddrs(opts directory.Options, ipRange netip.Prefix) error {
	for _, v := range opts.StaticVTEPs {
		if !v.Learn && (!ipRange.IsValid() || ipRange.Contains(v.Addr)) {
			return invalid("option %s%s: a task could get the address %s too: give --subnet, and an --ip-range that leaves the address out", directory.OptionVTEPPrefix, v.Name, v.Addr)
		}
	}
	return nil
}

// mayConflict selects the networks that checkNetworkConflicts needs. Only a subnet or a VXLAN ID needs all of them.
func mayConflict(req *network.CreateRequest) filter {
	if req.IPAM != nil && len(req.IPAM.Config) > 0 || req.Options[directory.OptionVNIs] != "" {
		return filter{}
	}
	return filter{Names: []string{req.Name}}
}

// checkNetworkConflicts checks a request against the networks that exist.
func checkNetworkConflicts(req *network.CreateRequest, nets []*swarmapi.Network) error {
	opts, err := directory.ParseOptions(req.Options)
	if err != nil {
		return errdefs.InvalidParameter(err)
	}
	for _, n := range nets {
		name := n.Spec.Annotations.Name
		if name == req.Name {
			return errdefs.Conflict(fmt.Errorf("network with name %s already exists", name))
		}
		if req.IPAM != nil && len(req.IPAM.Config) > 0 {
			if p, ok := overlapping(n, req.IPAM.Config[0].Subnet); ok {
				return errdefs.Forbidden(fmt.Errorf("subnet %s overlaps with %s of network %s: choose another subnet or remove that network", req.IPAM.Config[0].Subnet, p, name))
			}
		}
		for _, vni := range opts.VNIs {
			if slices.Contains(vnisOf(n), vni) {
				return errdefs.Forbidden(fmt.Errorf("VXLAN ID %d is taken by network %s: choose another one or leave out option %s", vni, name, directory.OptionVNIs))
			}
		}
	}
	return nil
}

// checkEncryptable refuses an encrypted network in a swarm with Docker's nodes.
func checkEncryptable(req *network.CreateRequest, sw *spec.Swarm) error {
	if _, ok := req.Options[directory.OptionEncrypted]; !ok {
		return nil
	}
	what := fmt.Sprintf("network %s cannot be encrypted", req.Name)
	return sw.CheckAllOvnd(what, "create the network without --opt "+directory.OptionEncrypted)
}

// overlapping returns the subnet of n that shares addresses with p.
func overlapping(n *swarmapi.Network, p netip.Prefix) (netip.Prefix, bool) {
	ipam := n.IPAM
	if ipam == nil {
		ipam = n.Spec.IPAM // not allocated yet
	}
	if ipam == nil {
		return netip.Prefix{}, false
	}
	for _, ic := range ipam.Configs {
		other, err := netip.ParsePrefix(ic.Subnet)
		if err == nil && other.Overlaps(p) {
			return other.Masked(), true
		}
	}
	return netip.Prefix{}, false
}

func vnisOf(n *swarmapi.Network) []encap.VNI {
	state := n.DriverState
	if state == nil {
		state = n.Spec.DriverConfig
	}
	if state == nil || state.Options[directory.OptionVNIs] == "" {
		return nil
	}
	opts, err := directory.ParseOptions(map[string]string{directory.OptionVNIs: state.Options[directory.OptionVNIs]})
	if err != nil {
		return nil
	}
	return opts.VNIs
}

// broadcastAddr returns the broadcast address of an IPv4 prefix.
func broadcastAddr(p netip.Prefix) netip.Addr {
	b := p.Masked().Addr().As4()
	for i := p.Bits(); i < 32; i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	return netip.AddrFrom4(b)
}
