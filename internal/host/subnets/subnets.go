// Package subnets chooses the subnets of networks for which the user names none.
//
// A task cannot reach an outside host whose address lies in the subnet of one of its networks: the subnet hides
// that host. So each list here begins with Docker's choices, and [Choose] passes over those to which the machine has
// routes. A company's VPN often has routes to all private ranges. Each list therefore ends with parts of the shared
// address space (RFC 6598), which is not routed in the internet either, and which allowlists treat as private too.
// The parts avoid 100.64.0.0/16, 100.96.0.0/12 and 100.115.0.0/16, where VPN clients and Chrome OS have their own
// addresses.
package subnets

import (
	"encoding/binary"
	"net/netip"
	"slices"
)

// Shared is the shared address space of RFC 6598, which carrier-grade NAT and VPNs such as Tailscale use.
var Shared = netip.MustParsePrefix("100.64.0.0/10")

// DefaultPool is Docker's default address pool.
var DefaultPool = netip.MustParsePrefix("10.0.0.0/8")

// SwarmPools are the address pools for a new swarm, in order of preference. The gateway bridge and the first
// local networks use the lower half of 172.16.0.0/12.
var SwarmPools = parse("10.0.0.0/8", "10.128.0.0/9", "10.64.0.0/10", "172.24.0.0/13", "192.168.128.0/17", "100.80.0.0/12", "100.120.0.0/13")

// ForBridges returns the subnets for a node's local networks, in order of preference. It leaves out 172.18.0.0/16
// for the gateway bridge. The small subnets follow Docker's, for users with many networks.
func ForBridges() []netip.Prefix {
	return slices.Concat(parse("172.17.0.0/16"), dockerBridges()[1:], split("192.168.0.0/16", 20), split("172.16.0.0/16", 24), split("100.76.0.0/14", 20))
}

// ForGateway returns the subnets for a node's gateway bridge, in order of preference. Each is a /16.
func ForGateway() []netip.Prefix { return slices.Concat(dockerBridges(), split("100.72.0.0/14", 16)) }

// dockerBridges returns 172.18.0.0/16 to 172.31.0.0/16.
func dockerBridges() []netip.Prefix { return split("172.16.0.0/12", 16)[2:] }

// Choose returns the best candidate that overlaps none of the node's own subnets, or an invalid prefix if all do.
// The best one is the first that overlaps no route of the machine. If every candidate overlaps some, it is the one
// that overlaps the fewest: a range with only the VPN's wide route, and not the LAN with its router and the
// machine's own address. Among those, the shared address space is the least likely to have hosts.
func Choose(candidates, own, routes []netip.Prefix) (best netip.Prefix) {
	fewest := 0
	for _, p := range candidates {
		if slices.ContainsFunc(own, p.Overlaps) {
			continue
		}
		count := len(Hidden(p, routes))
		if count == 0 {
			return p
		}
		isSafer := count == fewest && Shared.Overlaps(p) && !Shared.Overlaps(best)
		if !best.IsValid() || count < fewest || isSafer {
			best, fewest = p, count
		}
	}
	return best
}

// ChoosePool returns the best of SwarmPools. hides reports that even this pool's first subnets overlap a route.
func ChoosePool(routes []netip.Prefix) (pool netip.Prefix, hides bool) {
	heads := make([]netip.Prefix, len(SwarmPools))
	for i, pool := range SwarmPools {
		heads[i] = Head(pool)
	}
	head := Choose(heads, nil, routes)
	return SwarmPools[slices.Index(heads, head)], len(Hidden(head, routes)) > 0
}

// Head returns the part of a pool that has a swarm's first 256 subnets. A swarm takes them in order, so a route to
// a later part does no harm in practice.
func Head(pool netip.Prefix) netip.Prefix { return netip.PrefixFrom(pool.Addr(), max(pool.Bits(), 16)) }

// Hidden returns the routes that overlap a subnet.
func Hidden(subnet netip.Prefix, routes []netip.Prefix) (hidden []netip.Prefix) {
	for _, r := range routes {
		if r.Overlaps(subnet) {
			hidden = append(hidden, r)
		}
	}
	return hidden
}

// Split returns the subnets of an IPv4 range that have the given prefix length, in order. It returns none if they
// would be larger than the range.
func Split(whole netip.Prefix, bits int) (parts []netip.Prefix) {
	if bits < whole.Bits() {
		return nil
	}
	first := binary.BigEndian.Uint32(whole.Addr().AsSlice())
	for i := range uint32(1) << (bits - whole.Bits()) {
		var addr [4]byte
		binary.BigEndian.PutUint32(addr[:], first+i<<(32-bits))
		parts = append(parts, netip.PrefixFrom(netip.AddrFrom4(addr), bits))
	}
	return parts
}

func split(whole string, bits int) []netip.Prefix { return Split(netip.MustParsePrefix(whole), bits) }

func parse(texts ...string) (list []netip.Prefix) {
	for _, text := range texts {
		list = append(list, netip.MustParsePrefix(text))
	}
	return list
}
