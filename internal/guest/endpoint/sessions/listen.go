package sessions

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/netstack/proxy"
)

const (
	// freePortAttempts limits the search for a port that is free on both loopback addresses.
	freePortAttempts = 16
)

// listenConfig refuses an address if another program listens on the same port on all addresses. macOS and Windows would
// allow the bind, and the new socket would take that program's local clients.
var listenConfig = net.ListenConfig{Control: func(network, address string, raw syscall.RawConn) error {
	splice.LimitSegments(network, raw)
	at, err := netip.ParseAddrPort(address)
	if err == nil && at.Port() != 0 && !at.Addr().IsUnspecified() && wouldHide(strings.HasPrefix(network, "udp"), at) {
		return errors.New("another program has this port on all addresses")
	}
	return nil
}}

// listenLocal listens on ADDR:PORT, on localhost:PORT, or at the path of a unix socket, to which only this
// user may connect. For localhost the listener's address is that of IPv4.
func listenLocal(listen string) (net.Listener, error) {
	if filepath.IsAbs(listen) {
		return listenPath(listen)
	}
	all, err := bind(listen, func(address string) (net.Listener, net.Addr, error) {
		ln, err := listenConfig.Listen(context.Background(), localsock.Family("tcp", address), address)
		if err != nil {
			return nil, nil, err
		}
		return ln, ln.Addr(), nil
	})
	if err != nil {
		return nil, err
	}
	return mergeListeners(all), nil
}

// listenUDP opens the UDP sockets of ADDR:PORT or localhost:PORT, IPv4 first.
func listenUDP(listen string) ([]*net.UDPConn, error) {
	_, isLocalhost := localhostPort(listen)
	if _, err := netip.ParseAddrPort(listen); err != nil && !isLocalhost {
		return nil, invalid("%s: a UDP port is forwarded from an IP address and a port", listen)
	}
	return bind(listen, bindUDP)
}

// serveUDP serves all sockets until ctx ends or one of them fails.
func serveUDP(ctx context.Context, f *proxy.Forward, sockets []*net.UDPConn) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, socket := range sockets {
		group.Go(func() error { return f.ServeUDP(ctx, socket) })
	}
	return group.Wait()
}

func bindUDP(address string) (*net.UDPConn, net.Addr, error) {
	c, err := listenConfig.ListenPacket(context.Background(), localsock.Family("udp", address), address)
	if err != nil {
		return nil, nil, err
	}
	socket := c.(*net.UDPConn)
	serving.AllowLargeDatagrams(socket)
	return socket, socket.LocalAddr(), nil
}

// localhostPort returns the port of localhost:PORT.
func localhostPort(listen string) (port uint16, ok bool) {
	text, ok := strings.CutPrefix(strings.ToLower(listen), "localhost:")
	n, err := strconv.ParseUint(text, 10, 16)
	return uint16(n), ok && err == nil
}

// A binder opens a socket on an address, and returns the address that it has got.
type binder[S io.Closer] func(address string) (S, net.Addr, error)

// bind opens one socket, or for localhost:PORT one on each loopback address, IPv4 first.
func bind[S io.Closer](listen string, open binder[S]) (all []S, err error) {
	port, ok := localhostPort(listen)
	if !ok {
		socket, _, err := open(listen)
		if err != nil {
			return nil, invalid("%v: choose another address or port", err)
		}
		return []S{socket}, nil
	}
	for range freePortAttempts {
		if all, err = bindLocalhost(port, open); err == nil || port != 0 {
			break
		}
	}
	return all, err
}

// bindLocalhost opens a port on 127.0.0.1, and on ::1 if the machine has that address. It fails if the port is in use on
// either address, because clients of localhost could then reach the other program.
func bindLocalhost[S io.Closer](port uint16, open binder[S]) ([]S, error) {
	four, at, err := open(netip.AddrPortFrom(loopback, port).String())
	if err != nil {
		return nil, invalid("%v: choose another address or port", err)
	}
	six, _, err := open(netip.AddrPortFrom(netip.IPv6Loopback(), serving.AddrPort(at).Port()).String())
	if err == nil {
		return []S{four, six}, nil
	}
	probe, _, noIPv6 := open("[::1]:0")
	if noIPv6 != nil {
		return []S{four}, nil
	}
	_ = probe.Close() // neither has been used
	_ = four.Close()
	return nil, invalid("%v: choose another port, or give %s to leave ::1 to the other program", err, at)
}
