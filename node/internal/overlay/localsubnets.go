package overlay

import (
	"encoding/hex"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/host/subnets"
)

// completeLocked checks the subnets and gateways of a new network, or chooses them: one for
// IPv4, and one for IPv6 if the network has that.
func (l *LocalNetworks) completeLocked(n *network.Network) (err error) {
	var v4, v6 []network.IPAMConfig
	for _, c := range n.IPAM.Config {
		if c.Subnet.IsValid() && c.Subnet.Addr().Is6() {
			v6 = append(v6, c)
		} else {
			v4 = append(v4, c)
		}
	}
	if !n.EnableIPv6 {
		v6 = nil
	}
	if len(v4) > 1 || len(v6) > 1 {
		return cerrdefs.ErrInvalidArgument.WithMessage("a local network can have one IPv4 and one IPv6 subnet: leave the others out")
	}
	if len(v4) == 0 {
		v4 = []network.IPAMConfig{{}}
	}
	if !v4[0].Subnet.IsValid() {
		if v4[0].Subnet, err = l.freeSubnetLocked(); err != nil {
			return err
		}
	}
	if len(v6) == 0 && n.EnableIPv6 {
		v6 = []network.IPAMConfig{{Subnet: uniqueLocalSubnet(n.ID)}}
	}
	n.IPAM.Config = slices.Concat(v4, v6)
	for i := range n.IPAM.Config {
		if err := l.completeSubnetLocked(&n.IPAM.Config[i]); err != nil {
			return err
		}
	}
	return nil
}

// uniqueLocalSubnet returns a unique local IPv6 subnet (RFC 4193) for a network,
// derived from the network's random ID.
func uniqueLocalSubnet(id string) netip.Prefix {
	addr := [16]byte{0: 0xfd}
	b, _ := hex.DecodeString(id[:14]) // IDs are hexadecimal
	copy(addr[1:8], b)
	return netip.PrefixFrom(netip.AddrFrom16(addr), 64)
}

func (l *LocalNetworks) completeSubnetLocked(c *network.IPAMConfig) error {
	c.Subnet = c.Subnet.Masked()
	if c.Subnet.IsSingleIP() {
		return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("subnet %s has no room for a container: choose a shorter prefix", c.Subnet))
	}
	if overlapsAny(c.Subnet, l.subnetsLocked()) {
		return cerrdefs.ErrPermissionDenied.WithMessage("invalid pool request: Pool overlaps with other one on this address space")
	}
	if !c.Gateway.IsValid() {
		c.Gateway = c.Subnet.Addr().Next()
		if isPointToPoint(c.Subnet) {
			c.Gateway = c.Subnet.Addr()
		}
	}
	rangeInside := c.Subnet.Contains(c.IPRange.Addr()) && c.IPRange.Bits() >= c.Subnet.Bits()
	for what, in := range map[string]bool{"gateway " + c.Gateway.String(): c.Subnet.Contains(c.Gateway), "ip-range " + c.IPRange.String(): !c.IPRange.IsValid() || rangeInside} {
		if !in {
			return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("invalid network config:\n%s is not in subnet %s", what, c.Subnet))
		}
	}
	return nil
}

// isPointToPoint reports whether a subnet has two addresses, which are both for hosts (RFC 3021).
func isPointToPoint(p netip.Prefix) bool { return p.Bits() == p.Addr().BitLen()-1 }

func (l *LocalNetworks) subnetsLocked() (list []netip.Prefix) {
	for _, n := range l.byID {
		for _, c := range n.IPAM.Config {
			list = append(list, c.Subnet)
		}
	}
	return list
}

// subnets returns the subnets of all local networks.
func (l *LocalNetworks) subnets() []netip.Prefix {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.subnetsLocked()
}

// freeSubnetLocked returns a subnet that no other network has, and if possible one that the machine does not use.
func (l *LocalNetworks) freeSubnetLocked() (netip.Prefix, error) {
	others, routes := l.taken()
	if p := subnets.Choose(subnets.ForBridges(), append(l.subnetsLocked(), others...), routes); p.IsValid() {
		return p, nil
	}
	return netip.Prefix{}, cerrdefs.ErrUnavailable.WithMessage(`all predefined address pools have been fully subnetted: remove networks with "ovnd network prune", or give this one a subnet`)
}

// addresses chooses an address in each subnet. Those in want have priority.
func (n *localNetwork) addresses(want []netip.Addr) (list []netip.Prefix, err error) {
	for _, w := range want {
		if w.IsValid() && !slices.ContainsFunc(n.IPAM.Config, func(c network.IPAMConfig) bool { return c.Subnet.Contains(w) }) {
			return nil, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("invalid address %s: It does not belong to any of this network's subnets", w))
		}
	}
	for _, c := range n.IPAM.Config {
		var wanted netip.Addr
		if i := slices.IndexFunc(want, c.Subnet.Contains); i >= 0 {
			wanted = want[i]
		}
		addr, err := n.address(c, wanted)
		if err != nil {
			return nil, err
		}
		list = append(list, netip.PrefixFrom(addr, c.Subnet.Bits()))
	}
	return list, nil
}

// address chooses an address, in turn, so that the last one of a container that has just
// ended is not another's at once.
func (n *localNetwork) address(c network.IPAMConfig, want netip.Addr) (netip.Addr, error) {
	free := func(a netip.Addr) bool {
		reserved := !isPointToPoint(c.Subnet) && (a == c.Subnet.Addr() || !c.Subnet.Contains(a.Next()))
		return n.used[a] == "" && a != c.Gateway && !reserved &&
			!slices.Contains(slices.Collect(maps.Values(c.AuxAddress)), a)
	}
	if want.IsValid() {
		if !free(want) {
			return want, cerrdefs.ErrPermissionDenied.WithMessage("Address already in use")
		}
		return want, nil
	}
	pool := c.Subnet
	if c.IPRange.IsValid() {
		pool = c.IPRange.Masked()
	}
	start := n.last[c.Subnet]
	if !pool.Contains(start) {
		start = pool.Addr()
	}
	for a := start.Next(); ; a = a.Next() {
		if !pool.Contains(a) {
			a = pool.Addr()
		}
		if free(a) {
			n.last[c.Subnet] = a
			return a, nil
		}
		if a == start {
			return netip.Addr{}, cerrdefs.ErrUnavailable.WithMessage("no available addresses on this network's address pools: " + n.Name + " (" + n.ID + ")")
		}
	}
}
