package ip6

import (
	"net/netip"
	"slices"
)

var (
	wellKnownNAT64 = netip.MustParsePrefix("64:ff9b::/96")   // RFC 6052
	localNAT64     = netip.MustParsePrefix("64:ff9b:1::/48") // RFC 8215
	compatible     = netip.MustParsePrefix("::/96")          // RFC 4291 §2.5.5.1
	translated     = netip.MustParsePrefix("::ffff:0:0:0/96")
	sixToFour      = netip.MustParsePrefix("2002::/16") // RFC 3056

	// metadata has the unique local addresses of the clouds' metadata servers. With IPv4 these servers are link-local.
	metadata = []netip.Prefix{
		netip.MustParsePrefix("fd00:ec2::/64"),          // AWS
		netip.MustParsePrefix("fd20:ce::254/128"),       // Google
		netip.MustParsePrefix("fd00:c1::a9fe:a9fe/128"), // Oracle
		netip.MustParsePrefix("fd00:a9fe:a9fe::1/128"),  // Akamai
	}
)

// nat64Layouts are the bytes that have the IPv4 address after a prefix of 48, 56, 64 and 96 bits (RFC 6052 §2.2).
var nat64Layouts = [...][4]int{{6, 7, 9, 10}, {7, 9, 10, 11}, {9, 10, 11, 12}, {12, 13, 14, 15}}

// Embedded returns the IPv4 address inside a mapped, compatible, NAT64 or 6to4 address. A translator or tunnel would send the packets
// for a to that address. Embedded returns other addresses unchanged, including those with a network-specific NAT64 prefix.
func Embedded(a netip.Addr) netip.Addr {
	b := a.As16()
	switch {
	case a.Is4In6(), wellKnownNAT64.Contains(a), translated.Contains(a):
		return netip.AddrFrom4([4]byte(b[12:]))
	case compatible.Contains(a) && !a.IsLoopback() && !a.IsUnspecified():
		return netip.AddrFrom4([4]byte(b[12:]))
	case sixToFour.Contains(a):
		return netip.AddrFrom4([4]byte(b[2:]))
	case localNAT64.Contains(a):
		// The prefix length is the network's choice. The bytes after the IPv4 address are zero.
		for _, at := range nat64Layouts {
			if !slices.ContainsFunc(b[at[3]+1:], func(x byte) bool { return x != 0 }) {
				return pick(b, at)
			}
		}
	}
	return a
}

func pick(b [16]byte, at [4]int) netip.Addr {
	return netip.AddrFrom4([4]byte{b[at[0]], b[at[1]], b[at[2]], b[at[3]]})
}

// MayBeMetadata reports whether a cloud's metadata server may answer at a: a link-local address in any form, or one
// of the clouds' unique local addresses.
func MayBeMetadata(a netip.Addr) bool {
	if a.Is4() {
		return a.IsLinkLocalUnicast()
	}
	if localNAT64.Contains(a) { // a translator ignores the bytes that should be zero
		return slices.ContainsFunc(nat64Layouts[:], func(at [4]int) bool { return pick(a.As16(), at).IsLinkLocalUnicast() })
	}
	return Embedded(a).IsLinkLocalUnicast() || slices.ContainsFunc(metadata, func(p netip.Prefix) bool { return p.Contains(a) })
}
