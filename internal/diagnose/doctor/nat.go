//go:build linux

package doctor

import (
	"context"
	"net/netip"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/host/subnets"
	"github.com/ovnd/ovnd/internal/nattraversal/portmap"
)

// natTimeout limits the questions to the gateway, which is on the same link.
const natTimeout = 300 * time.Millisecond

// nat reports whether machines outside can reach this one. It asks the default gateway at most,
// and not from a container: there the engine decides which ports lead inside.
func (h *host) nat(ctx context.Context) []diagnose.Finding {
	addr := h.cfg.Addr
	switch {
	case !addr.Is4() || addr.IsLoopback():
		return nil
	case !addr.IsPrivate() && !subnets.Shared.Contains(addr):
		return []diagnose.Finding{ok("nat", "none: %s is not a private address", addr)}
	case h.container != "":
		return []diagnose.Finding{ok("nat", "%s is a container's private address: the gateway was not asked to map ports", addr)}
	}
	ctx, cancel := context.WithTimeout(ctx, natTimeout)
	defer cancel()
	gateway, by, err := portmap.Probe(ctx, portmap.Config{Internal: netip.AddrPortFrom(addr, h.cfg.DataPath)})
	switch {
	case err != nil:
		return []diagnose.Finding{ok("nat", "%s is a private address: %v", addr, err)}
	case by == nil:
		return []diagnose.Finding{ok("nat", "%s is a private address, and the gateway %s maps no ports by PCP, NAT-PMP or UPnP", addr, gateway)}
	}
	return []diagnose.Finding{ok("nat", "%s is a private address, and the gateway %s maps ports by %s", addr, gateway, strings.Join(by, ", "))}
}
