// Package portmap asks this machine's router to map a UDP port, so that others reach a
// machine behind NAT. It speaks PCP (RFC 6887), NAT-PMP (RFC 6886) and UPnP's Internet
// Gateway Device, for IPv4.
//
// Only the default gateway is asked, and only if it and this machine have private
// addresses: a machine with a public address needs no mapping. The one packet that others may
// see is the multicast search of UPnP. It stays on the gateway's link, and is sent only if
// the gateway did not answer directly.
//
// The mapped port accepts only encrypted packets and handshakes. If the node is killed, its next start removes the
// mappings, even with --no-port-mapping.
package portmap

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
)

// A Mapping is a port of the router that leads to this machine.
//
// External may be a private address (RFC 1918) or a shared one (100.64.0.0/10). Then another
// router stands in front of this one, and the mapping helps machines between the two: those of the
// same office, hotel or provider.
type Mapping struct {
	External netip.AddrPort
	By       string // "PCP", "NAT-PMP" or "UPnP"
}

// Config says which port to map.
type Config struct {
	// Internal is this machine's address and UDP port. With the address 0.0.0.0 the port
	// is mapped to the address that faces the gateway, also after that changed.
	Internal netip.AddrPort
	// Gateway is the router to ask; zero: the default gateway on the network of Internal.
	Gateway netip.Addr
	// Changed is called when the mapping begins, changes or ends; ok is false at its end. m is
	// the new mapping, or the one that ended. Run waits for Changed to return. May be nil.
	Changed func(m Mapping, ok bool)
	// StateFile keeps PCP's nonce and the mappings that routers may still have, so that a later
	// run can renew or remove them. Its directory must exist. Empty: nothing is kept.
	StateFile string
	// NetworkChanged receives a value when links or routes have changed, or the machine has
	// slept. nil: the default route is polled.
	NetworkChanged <-chan struct{}
	// Log may be nil.
	Log *slog.Logger
}

func (c Config) validate() error {
	isHost := c.Gateway.Is4() && !c.Gateway.IsUnspecified() && !c.Gateway.IsMulticast()
	switch {
	case !c.Internal.Addr().Is4():
		return fmt.Errorf("portmap: Internal has the address %v: name an IPv4 address of this machine, or 0.0.0.0", c.Internal.Addr())
	case c.Internal.Port() == 0:
		return fmt.Errorf("portmap: Internal has port 0: name the UDP port to map")
	case c.Gateway.IsValid() && !isHost:
		return fmt.Errorf("portmap: Gateway is %v: name the router's IPv4 address, or none for the default gateway", c.Gateway)
	}
	return nil
}

// Run keeps the port mapped until ctx ends, then removes the mapping and returns nil. It
// returns an error only for a wrong cfg: while no router maps the port, it asks
// again after one to ten minutes, and at once after the default route changed.
func Run(ctx context.Context, cfg Config) error {
	if err := cfg.validate(); err != nil {
		return err
	}
	newKeeper(cfg).run(ctx)
	return nil
}

// Release removes the mappings that earlier runs with cfg.StateFile have left on the gateway. It
// maps nothing, and sends nothing if there are none.
func Release(ctx context.Context, cfg Config) error {
	if err := cfg.validate(); err != nil {
		return err
	}
	k := newKeeper(cfg)
	k.removeAll(ctx, k.answer)
	return nil
}

// Probe asks the gateway by which protocols it maps ports, and returns their names when all have
// answered or ctx ends. It maps nothing. The error says why no router was asked: there is no gateway, or no NAT.
func Probe(ctx context.Context, cfg Config) (gateway netip.Addr, by []string, err error) {
	if err := cfg.validate(); err != nil {
		return netip.Addr{}, nil, err
	}
	p, err := findPath(cfg)
	if err != nil {
		return netip.Addr{}, nil, err
	}
	mappers := newKeeper(cfg).mappers(p)
	able := make([]bool, len(mappers))
	var probes sync.WaitGroup
	for i, m := range mappers {
		probes.Go(func() { able[i] = m.probe(ctx) == nil })
	}
	probes.Wait()
	for i, m := range mappers {
		if able[i] {
			by = append(by, m.name())
		}
	}
	return p.gateway, by, nil
}
