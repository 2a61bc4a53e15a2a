package main

import (
	"fmt"
	"net/netip"

	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/node"
)

// addAddressFlags adds the addresses of a node.
func addAddressFlags(flags *pflag.FlagSet, advertise, listen, dataPath *string) {
	flags.StringVar(advertise, "advertise-addr", "", `Advertised address (format: "<ip|interface|name>[:port]")`)
	flags.StringVar(listen, "listen-addr", "", `Listen address (format: "<ip|interface>[:port]") (default the advertised address)`)
	flags.StringVar(dataPath, "data-path-addr", "", `Address or interface to use for data path traffic (format: "<ip|interface>")`)
}

// parseNodeAddr reads an IP address or the name of an interface, each with an optional
// port, for a flag.
func parseNodeAddr(flag, s string) (netip.AddrPort, error) {
	at, err := node.ParseAddr(flag, s)
	if err == nil && at.Addr().Is6() && at.Addr().IsLinkLocalUnicast() {
		return at, fmt.Errorf("%s: %s is a link-local address, which means another machine on every link: name a global or unique local address", flag, at.Addr())
	}
	return at, err
}

func addPoolFlags(flags *pflag.FlagSet, pools *[]string, size *uint32) {
	flags.StringSliceVar(pools, "default-addr-pool", nil, "default address pool in CIDR format")
	flags.Uint32Var(size, "default-addr-pool-mask-length", 24, "default address pool subnet mask length")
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
