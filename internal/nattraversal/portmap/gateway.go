package portmap

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/host/subnets"
)

// A path leads from this machine's port to the router.
type path struct {
	gateway, local netip.Addr
	port           uint16 // this machine's, to be mapped
}

func (p path) internal() netip.AddrPort { return netip.AddrPortFrom(p.local, p.port) }

// findPath returns the path that cfg asks for, as the machine's routes are at this time.
func findPath(cfg Config) (path, error) {
	p := path{gateway: cfg.Gateway, local: cfg.Internal.Addr(), port: cfg.Internal.Port()}
	if !p.gateway.IsValid() {
		routes, err := readDefaultRoutes()
		if err != nil {
			return path{}, err
		}
		if p.gateway, err = gatewayFor(p.local, routes); err != nil {
			return path{}, err
		}
	}
	if p.local.IsUnspecified() {
		var err error
		if p.local, err = netmon.AddrTowards(netip.AddrPortFrom(p.gateway, controlPort).String()); err != nil {
			return path{}, err
		}
	}
	translated := behindNAT(p.local) && behindNAT(p.gateway)
	if !cfg.Gateway.IsValid() && !translated {
		return path{}, fmt.Errorf("no NAT between %v and the gateway %v", p.local, p.gateway)
	}
	return p, nil
}

// behindNAT reports whether addr is an address that home and provider NAT use.
func behindNAT(addr netip.Addr) bool { return addr.IsPrivate() || subnets.Shared.Contains(addr) }

// gatewayFor returns the gateway of the best default route, among those through the interface
// that has the address local. All interfaces count if local is 0.0.0.0.
func gatewayFor(local netip.Addr, routes []defaultRoute) (netip.Addr, error) {
	var best *defaultRoute
	for i := range routes {
		r := &routes[i]
		better := best == nil || r.metric < best.metric
		matches := local.IsUnspecified() || hasAddr(r.dev, local)
		if better && matches {
			best = r
		}
	}
	if best == nil {
		return netip.Addr{}, errors.New("no default gateway")
	}
	return best.gateway, nil
}

func hasAddr(dev string, addr netip.Addr) bool {
	i, err := net.InterfaceByName(dev)
	if err != nil {
		return false
	}
	addrs, err := i.Addrs()
	if err != nil {
		return false
	}
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr() == addr {
			return true
		}
	}
	return false
}

type defaultRoute struct {
	dev     string
	gateway netip.Addr
	metric  uint64
}

func readDefaultRoutes() ([]defaultRoute, error) {
	f, err := os.Open("/proc/net/route")
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return parseRoutes(f), nil
}

// routesLimit is the part of the routing table that is read, in bytes. The kernel lists
// default routes first.
const routesLimit = 64 << 10

// parseRoutes returns the default routes with a gateway in a table in the format of
// /proc/net/route.
func parseRoutes(r io.Reader) []defaultRoute {
	const (
		dev, destination, gateway, flags, metric, mask = 0, 1, 2, 3, 6, 7

		up, viaGateway = 0x1, 0x2 // RTF_UP, RTF_GATEWAY
	)
	var routes []defaultRoute
	lines := bufio.NewScanner(io.LimitReader(r, routesLimit))
	for lines.Scan() {
		f := strings.Fields(lines.Text())
		if len(f) <= mask || f[destination] != "00000000" || f[mask] != "00000000" {
			continue
		}
		set, err1 := strconv.ParseUint(f[flags], 16, 16)
		addr, err2 := strconv.ParseUint(f[gateway], 16, 32)
		m, err3 := strconv.ParseUint(f[metric], 10, 32)
		if errors.Join(err1, err2, err3) != nil || set&(up|viaGateway) != up|viaGateway {
			continue
		}
		var b [4]byte // the kernel prints the address as a number of the CPU's byte order
		binary.NativeEndian.PutUint32(b[:], uint32(addr))
		routes = append(routes, defaultRoute{f[dev], netip.AddrFrom4(b), m})
	}
	return routes
}
