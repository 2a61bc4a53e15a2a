package bench

import (
	"context"
	"fmt"
	"net/netip"

	"golang.zx2c4.com/wireguard/tun/netstack"

	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/ovnet"
)

// A librarySpec puts a network stack into a traffic source. Exactly one field is set.
type librarySpec struct {
	Guest     *guestSpec     `json:"guest,omitempty"`     // package ovnet
	WireGuard *wireguardSpec `json:"wireguard,omitempty"` // wireguard-go's tun/netstack
}

// A libraryRole is a source of TCP flows that dials with a library instead of the kernel.
type libraryRole struct {
	sourceRole
	spec librarySpec
}

func (r *libraryRole) run(ctx context.Context, ready func()) error {
	return r.spec.with(ctx, func(dial traffic.DialFunc) error {
		ready()
		return r.source.RunDialed(ctx, dial)
	})
}

// with starts the library's network stack, and calls use with its dialer.
func (s *librarySpec) with(ctx context.Context, use func(traffic.DialFunc) error) error {
	if s.Guest == nil {
		return s.withWireGuard(use)
	}
	n, err := ovnet.Join(ctx, ovnet.Config{Token: s.Guest.Token})
	if err != nil {
		return err
	}
	defer func() { _ = n.Close() }()
	return use(n.DialContext)
}

func (s *librarySpec) withWireGuard(use func(traffic.DialFunc) error) error {
	link, stack, err := netstack.CreateNetTUN([]netip.Addr{inner[0]}, nil, s.WireGuard.MTU)
	if err != nil {
		return fmt.Errorf("wireguard-go: %w", err)
	}
	// The device ends with the process. Its Close panics if the stack sends at that moment.
	if _, err := s.WireGuard.start(link); err != nil {
		return err
	}
	return use(stack.DialContext)
}
