//go:build !linux

package sessions

import (
	"net/netip"
	"os"
	"slices"

	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// isBound reports whether a program listens on an address, or on all addresses of its family.
func isBound(protocol string, at netip.AddrPort) bool {
	sockets, _ := listeners.Below(os.Getpid()) // after an error, the address counts as not bound
	return slices.ContainsFunc(listeners.At(sockets, protocol, at.Port()), func(s listeners.Socket) bool {
		a := s.Addr.Addr()
		wildcard := a.IsUnspecified() && a.Is4() == at.Addr().Is4()
		return a == at.Addr() || wildcard
	})
}
