package lifecycle

import (
	"fmt"
	"net/netip"
	"strconv"

	"github.com/ovnd/ovnd/node"
)

// parseNodeAddr reads an IP address or the name of an interface, each with an optional
// port, for a flag.
func parseNodeAddr(flag, s string) (netip.AddrPort, error) {
	at, err := node.ParseAddr(flag, s)
	if err == nil && at.Addr().Is6() && at.Addr().IsLinkLocalUnicast() {
		return at, fmt.Errorf("%s: %s is a link-local address, which is valid on one link only: name a global or unique local address", flag, at.Addr())
	}
	return at, err
}

func parsePools(pools []string) ([]netip.Prefix, error) {
	var parsed []netip.Prefix
	for _, s := range pools {
		p, err := netip.ParsePrefix(s)
		if err != nil {
			return nil, fmt.Errorf("--default-addr-pool: %q is not an address range such as 10.0.0.0/8", s)
		}
		parsed = append(parsed, p)
	}
	return parsed, nil
}

// metricsPort is the default port of `up --metrics`, that of dockerd's metrics.
const metricsPort = 9323

// metricsAddr reads the value of `up --metrics`: PORT, ADDR or ADDR:PORT. An empty one
// returns the zero AddrPort.
func metricsAddr(s string) (netip.AddrPort, error) {
	if s == "" {
		return netip.AddrPort{}, nil
	}
	at, err := netip.ParseAddrPort(s)
	if port, wrong := strconv.ParseUint(s, 10, 16); wrong == nil {
		at, err = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), uint16(port)), nil
	} else if addr, wrong := netip.ParseAddr(s); wrong == nil {
		at, err = netip.AddrPortFrom(addr, metricsPort), nil
	}
	switch {
	case err != nil || at.Port() == 0:
		return netip.AddrPort{}, fmt.Errorf("--metrics: %q: want a port, or a loopback ADDR[:PORT] such as 127.0.0.1:%d", s, metricsPort)
	case !at.Addr().IsLoopback():
		return netip.AddrPort{}, fmt.Errorf("--metrics: %s is not a loopback address: metrics are for this machine alone, because they need no password. To serve them at another address, use --probes", at.Addr())
	}
	return at, nil
}
