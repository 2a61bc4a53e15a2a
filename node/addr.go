package node

import (
	"fmt"
	"net/netip"

	"github.com/ovnd/ovnd/internal/cluster"
)

// ParseAddr parses the value of an address flag: an IP address or the name of an
// interface, each with an optional port. A missing port is 0.
func ParseAddr(flag, s string) (netip.AddrPort, error) {
	ap, err := cluster.ResolveAddr(s, 0)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("%s: %w", flag, err)
	}
	return ap, nil
}
