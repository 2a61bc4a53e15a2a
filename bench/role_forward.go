package bench

import (
	"context"
	"log/slog"
	"net/netip"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/daemon"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
)

// A forwardRole is the daemon of a guest without a TUN device. As for "ovnd forward", it forwards
// the sink's ports from 127.0.0.1 to the task on the other host.
type forwardRole struct{ spec guestSpec }

func (r *forwardRole) run(ctx context.Context, ready func()) error {
	client, err := guest.Join(ctx, guest.Config{Token: r.spec.Token})
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	backend, err := daemon.NewBackend(client, "", sidecar.Options{}, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer backend.Close()
	for _, protocol := range []string{"tcp", "udp"} {
		for _, port := range sinkPorts {
			_, _, err := backend.OpenForward(ctx, types.ForwardRequest{
				Listen: netip.AddrPortFrom(loopback, port).String(), Target: netip.AddrPortFrom(inner[1], port).String(), Protocol: protocol,
			})
			if err != nil {
				return err
			}
		}
	}
	ready()
	<-ctx.Done()
	return nil
}

func (*forwardRole) counters() traffic.Counters { return traffic.Counters{} }
