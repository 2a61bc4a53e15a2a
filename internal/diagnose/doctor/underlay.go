//go:build linux

package doctor

import (
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/diagnose"
)

// wantedMTU is the underlay MTU in bytes that the default MTU of networks needs.
var wantedMTU = encap.DefaultMTU + encap.Overhead(false)

// underlay checks the interface that carries the overlay.
func (h *host) underlay(context.Context) []diagnose.Finding {
	name, mtu := interfaceOf(h.cfg.Addr)
	switch {
	case name == "":
		return []diagnose.Finding{fail("underlay", "name an address of this machine: --advertise-addr ADDR", "%s is not an address of this machine", h.cfg.Addr)}
	case h.cfg.Addr.IsLoopback():
		return []diagnose.Finding{warn("underlay", "connect the machine, or name another address: --advertise-addr ADDR",
			"%s on %s: only nodes of this machine can join", h.cfg.Addr, name)}
	case mtu < wantedMTU:
		return []diagnose.Finding{warn("underlay", smallerMTU(mtu, h.cfg.Addr.Is6()), "%s on %s, MTU %d: too small for the default MTU of networks", h.cfg.Addr, name, mtu)}
	}
	return []diagnose.Finding{ok("underlay", "%s on %s, MTU %d: networks have MTU %d, encrypted ones %d by default, and %d at most", h.cfg.Addr, name, mtu,
		defaultInner(h.cfg.Addr.Is6()), defaultInner(h.cfg.Addr.Is6())-encryptedLess, encap.InnerMTU(mtu, h.cfg.Addr.Is6()))}
}

// encryptedLess is the difference between the MTUs of plain and encrypted networks.
const encryptedLess = encap.DefaultMTU - encap.DefaultEncryptedMTU

func defaultInner(v6 bool) int { return encap.InnerMTU(wantedMTU, v6) }

// smallerMTU returns the network option that fits an underlay of this MTU.
func smallerMTU(mtu int, v6 bool) string {
	inner := encap.InnerMTU(mtu, v6)
	return fmt.Sprintf("ovnd's nodes adapt by themselves; for Docker's nodes and external devices: ovnd network create --opt com.docker.network.driver.mtu=%d NAME (%d with --opt encrypted)", inner, inner-encryptedLess)
}

// interfaceOf returns the interface that has an address, and its MTU in bytes.
func interfaceOf(addr netip.Addr) (name string, mtu int) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return "", 0
	}
	for _, i := range interfaces {
		addrs, err := i.Addrs()
		if err != nil {
			continue
		}
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			if err != nil {
				continue
			}
			// The whole range 127.0.0.0/8 belongs to this machine.
			inLoopback := addr.Is4() && addr.IsLoopback() && p.Contains(addr)
			if p.Addr().Unmap() == addr || inLoopback {
				return i.Name, i.MTU
			}
		}
	}
	return "", 0
}
