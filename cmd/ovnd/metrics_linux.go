package main

import (
	"fmt"
	"net/netip"
	"strconv"
)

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
		return netip.AddrPort{}, fmt.Errorf("--metrics: %s is not a loopback address: metrics are for this machine alone, since they need no password", at.Addr())
	}
	return at, nil
}
