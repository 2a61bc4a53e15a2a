package node

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// openNames starts the DNS server of `up --dns`. At an address of the host it answers
// for the names on all networks of this node.
func (n *Node) openNames(ctx context.Context) (*subsystem.Subsystem, error) {
	addr := n.cfg.DNSAddr
	udp, tcp, err := serving.ListenDNS(addr)
	if m := n.current(); errors.Is(err, unix.EADDRINUSE) && m != nil && m.Switch().ReleaseUDPPort(addr.Port()) {
		udp, tcp, err = serving.ListenDNS(addr)
	}
	if err != nil {
		return nil, err
	}
	return subsystem.Start(ctx, "names", func(ctx context.Context) error {
		return n.overlay.Names.Serve(ctx, resolver.Scope{All: true}, udp, tcp)
	}), nil
}
