package directory

import (
	"net/netip"
	"strings"
	"unicode"
)

// Features is a bit set of the optional protocols that a node speaks. Unknown bits are
// those of newer versions.
type Features uint64

// All nodes have the features of [OwnFeatures]. Only 0.12 tests most of these bits.
const (
	FeaturePathProbes  Features = 1 << 0 // it answers path MTU probes on every path, with and without NAT
	FeatureReplace     Features = 1 << 1 // it obeys [Endpoint.Replaces]
	FeatureMulticast   Features = 1 << 6 // it takes multicast and broadcast on the networks that have them
	FeatureVXLANProbes Features = 1 << 7 // it answers the probes that travel inside VXLAN
	// FeatureTaskHeaders says that its load balancer decides for each task whether it gets a PROXY header. It came with
	// 0.12, so a node without it is too old.
	FeatureTaskHeaders Features = 1 << 8
)

// Nodes that can seal plain networks on any path announce their [SealMode].
const (
	FeatureSeal Features = 1 << (iota + 2)
	FeatureSealAll
	FeatureSealNone
)

// FeatureFlowLog is set by nodes that count the connections of their clients in a flow log.
const FeatureFlowLog Features = 1 << 5

// OwnFeatures are the features of this version, apart from those that depend on its settings.
const OwnFeatures = FeaturePathProbes | FeatureReplace | FeatureMulticast | FeatureVXLANProbes | FeatureTaskHeaders

// Has reports whether f includes all of want.
func (f Features) Has(want Features) bool { return f&want == want }

// MaxHostname is the limit of an announced host name in bytes, Linux's HOST_NAME_MAX.
const MaxHostname = 64

// CleanHostname makes another node's host name safe to print. It replaces whitespace,
// unprintable characters and invalid UTF-8 with "?", and truncates to MaxHostname bytes.
func CleanHostname(name string) string {
	name = strings.Map(func(r rune) rune {
		if r == ' ' || r == unicode.ReplacementChar || !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, name)
	return strings.ToValidUTF8(name[:min(len(name), MaxHostname)], "")
}

// MulticastNodes returns the other nodes on the network that take multicast, by VTEP: those of ovnd.
func (s *Snapshot) MulticastNodes() map[netip.Addr]Identity {
	nodes := make(map[netip.Addr]Identity, len(s.Identities))
	for _, identity := range s.Identities {
		// An earlier node at the same address may still have a record.
		if _, taken := nodes[identity.VTEP]; !taken || s.Peers[identity.VTEP] == identity.Name {
			nodes[identity.VTEP] = identity
		}
	}
	return nodes
}

// Hostnames returns the host names that the other nodes on the network have announced, by
// VTEP.
func (s *Snapshot) Hostnames() map[netip.Addr]string {
	names := make(map[netip.Addr]string, len(s.Identities))
	for _, identity := range s.Identities {
		// An earlier node at the same address may still have a record.
		current := s.Peers[identity.VTEP] == identity.Name
		preferred := current || names[identity.VTEP] == ""
		if identity.Hostname != "" && preferred {
			names[identity.VTEP] = identity.Hostname
		}
	}
	return names
}
