package node

import (
	"context"
	"errors"
	"fmt"
	"net"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// openNames starts the DNS server of `up --dns`. At an address of the host it answers
// for the names on all networks of this node.
func (n *Node) openNames(ctx context.Context) (*subsystem.Subsystem, error) {
	addr := n.cfg.DNSAddr
	listen := func() (*net.UDPConn, error) {
		return net.ListenUDP(config.Family("udp", addr.String()), net.UDPAddrFromAddrPort(addr))
	}
	udp, err := listen()
	if m := n.current(); errors.Is(err, unix.EADDRINUSE) && m != nil && m.Switch().ReleaseUDPPort(addr.Port()) {
		udp, err = listen()
	}
	if err != nil {
		return nil, fmt.Errorf("--dns %s: %w: choose another address or port", addr, err)
	}
	tcp, err := net.ListenTCP(config.Family("tcp", addr.String()), net.TCPAddrFromAddrPort(addr))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("--dns %s: %w: choose another address or port", addr, err), udp.Close())
	}
	return subsystem.Start(ctx, "names", func(ctx context.Context) error {
		return n.overlay.Names.Serve(ctx, resolver.Scope{All: true}, udp, tcp)
	}), nil
}
