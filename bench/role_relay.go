package bench

import (
	"context"
	"net"
	"net/netip"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
)

// relayAddr is the address of the relay over TCP, on the router.
var relayAddr = netip.AddrPortFrom(routerPublic, 7946)

// A relayRole relays the packets of other nodes over TCP.
type relayRole struct{ spec sealedSpec }

func (r *relayRole) run(ctx context.Context, ready func()) error {
	ln, err := net.Listen("tcp", relayAddr.String())
	if err != nil {
		return err
	}
	server := relay.New(relay.Config{
		Addr: relayAddr.Addr(), Credentials: r.spec.credentials, Serve: true, Receive: func(netip.Addr, relay.Kind, []byte) {},
	})
	g, ctx := errgroup.WithContext(ctx)
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	g.Go(func() error { return server.Run(ctx) })
	g.Go(func() error {
		for {
			switch conn, err := ln.Accept(); {
			case err == nil:
				server.Accept(conn)
			case ctx.Err() != nil: // that has closed the listener
				return nil
			default:
				return err
			}
		}
	})
	ready()
	return g.Wait()
}

func (*relayRole) counters() traffic.Counters { return traffic.Counters{} }

// useRelay makes the node send all its packets via the relay over TCP. Call it before run.
func (s *sealer) useRelay() {
	s.relay = relay.New(relay.Config{
		Addr:        encap.NodeAddr(s.spec.NodeID),
		Credentials: s.spec.credentials,
		Receive:     func(from netip.Addr, _ relay.Kind, b []byte) { s.sw.ReceiveRelayed(from, b) },
	})
	s.relay.SetRelays([]netip.AddrPort{relayAddr})
}
