package ovnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"

	"github.com/ovnd/ovnd/internal/host/neterr"
)

// Dial is [Net.DialContext] without a context.
func (n *Net) Dial(network, address string) (net.Conn, error) {
	return n.DialContext(context.Background(), network, address)
}

// DialContext connects to HOST:PORT. network is "tcp", "tcp4", "udp" or "udp4". HOST is a name or an
// address on one of the networks; NAME.NETWORK chooses the network. ctx limits only the dial, which
// gives up after 31 s without an answer.
//
// The tasks of a service get connections in turn. If one refuses or does not answer, the next is
// tried. A TCP connection's RemoteAddr is that of the task. A UDP socket moves to another task when
// its own is gone.
//
// The error wraps a *[net.DNSError] for an unknown name, syscall.ENETUNREACH for an address outside
// the networks, and syscall.ECONNREFUSED for a closed port or a service without a ready task.
func (n *Net) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.endpoint.DialContext(ctx, strings.TrimSuffix(network, "4"), address)
	if op, ok := errors.AsType[*net.OpError](err); ok {
		op.Net, op.Err = network, dialError(op.Err, address)
	}
	return c, err
}

// dialError adds the error that package net returns in the same situation.
func dialError(err error, address string) error {
	switch {
	case errors.Is(err, neterr.ErrNoName):
		host, _, _ := net.SplitHostPort(address) // the dial has parsed it
		return &net.DNSError{Err: "no such host" + neterr.Where(err), Name: host, IsNotFound: true}
	case errors.Is(err, neterr.ErrOutside):
		return fmt.Errorf("%w: %w", neterr.Errno(syscall.ENETUNREACH), err)
	case errors.Is(err, neterr.ErrUnavailable):
		return fmt.Errorf("%w: %w", neterr.Errno(syscall.ECONNREFUSED), err)
	}
	return err
}

// Listen accepts connections from a network. network is "tcp" or "tcp4". The forms of address are:
//
//	NAME:PORT          tasks and guests reach the listener by NAME
//	:PORT              they reach it at the listener's Addr
//	NAME.NETWORK:PORT  the same on one of several networks
//	.NETWORK:PORT
//
// Port 0 chooses a free one. Each name has an address of its own, which its listeners share, and
// resolves until the last of them is closed. The manager refuses a name that a service, a container
// or another guest has. With several networks and without [Config.Networks], the address must name
// one.
func (n *Net) Listen(network, address string) (net.Listener, error) {
	if network != "tcp" && network != "tcp4" {
		return nil, &net.OpError{Op: "listen", Net: network, Err: net.UnknownNetworkError(network)}
	}
	return n.networks.Listen(address)
}

// ListenPacket is like [Net.Listen] for "udp" and "udp4". WriteTo takes a *[net.UDPAddr] on the
// socket's network. Datagrams to a service's address go to one of its tasks, and the answers come
// from the service's address.
func (n *Net) ListenPacket(network, address string) (net.PacketConn, error) {
	if network != "udp" && network != "udp4" {
		return nil, &net.OpError{Op: "listen", Net: network, Err: net.UnknownNetworkError(network)}
	}
	return n.networks.ListenPacket(address)
}
