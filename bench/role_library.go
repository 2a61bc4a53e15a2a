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
	if r.spec.Guest == nil {
		return r.runWireGuard(ctx, ready)
	}
	n, err := ovnet.Join(ctx, ovnet.Config{Token: r.spec.Guest.Token})
	if err != nil {
		return err
	}
	defer func() { _ = n.Close() }()
	return r.send(ctx, ready, n.DialContext)
}

func (r *libraryRole) runWireGuard(ctx context.Context, ready func()) error {
	link, stack, err := netstack.CreateNetTUN([]netip.Addr{inner[0]}, nil, r.spec.WireGuard.MTU)
	if err != nil {
		return fmt.Errorf("wireguard-go: %w", err)
	}
	// The device ends with the process. Its Close panics if the stack sends at that moment.
	if _, err := r.spec.WireGuard.start(link); err != nil {
		return err
	}
	return r.send(ctx, ready, stack.DialContext)
}

func (r *libraryRole) send(ctx context.Context, ready func(), dial traffic.DialFunc) error {
	ready()
	return r.source.RunDialed(ctx, dial)
}
