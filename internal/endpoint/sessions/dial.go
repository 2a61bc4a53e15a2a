package sessions

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"syscall"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/netstack/proxy"
)

// dialTimeout bounds the attempts to connect to all addresses of a name. Each
// address gets at least minAttemptTimeout.
const (
	dialTimeout       = 10 * time.Second
	minAttemptTimeout = 2 * time.Second
)

// SplitTarget parses NAME:PORT.
func SplitTarget(s string) (name string, port uint16, err error) {
	name, portText, err := net.SplitHostPort(s)
	if err != nil || name == "" {
		return "", 0, errors.New("want NAME:PORT")
	}
	if strings.ContainsAny(name, "/ ") {
		return "", 0, errors.New("want NAME:PORT, without a scheme or a path")
	}
	n, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || n == 0 {
		return "", 0, errors.New("want a port from 1 to 65535")
	}
	return name, uint16(n), nil
}

// An AddrDialer connects to an address.
type AddrDialer func(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error)

// DialEach tries the addresses in order and returns the first connection.
func DialEach(ctx context.Context, network string, addrs []netip.Addr, port uint16, dial AddrDialer) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var last error
	for i, a := range addrs {
		deadline, _ := ctx.Deadline()
		each := max(time.Until(deadline)/time.Duration(len(addrs)-i), minAttemptTimeout)
		attempt, cancelOne := context.WithTimeout(ctx, each)
		conn, err := dial(attempt, network, netip.AddrPortFrom(a, port))
		cancelOne()
		if err == nil {
			return conn, nil
		}
		last = err
		if ctx.Err() != nil {
			break
		}
	}
	if errors.Is(last, syscall.ETIMEDOUT) || errors.Is(last, context.DeadlineExceeded) {
		return nil, fmt.Errorf("no answer: %w", last)
	}
	return nil, last
}

// LookupOutside asks the machine's resolver for a name that no network has. Its errors wrap unknown,
// which says so.
func LookupOutside(ctx context.Context, name string, unknown error) ([]netip.Addr, error) {
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	var dnsErr *net.DNSError
	switch {
	case err == nil:
		return addrs, nil
	case errors.As(err, &dnsErr) && !dnsErr.IsTemporary && !dnsErr.IsTimeout:
		return nil, unknown
	}
	return nil, fmt.Errorf("%w, and this machine's resolver does not answer: %w", unknown, err)
}

// ConnectError gives err the class from which the API derives its status code.
func ConnectError(err error) error {
	switch {
	case errors.Is(err, proxy.ErrNoName):
		return cerrdefs.ErrNotFound.WithMessage(err.Error())
	case errors.Is(err, proxy.ErrForbidden):
		return cerrdefs.ErrPermissionDenied.WithMessage(err.Error())
	case cerrdefs.IsNotFound(err), cerrdefs.IsInvalidArgument(err), cerrdefs.IsPermissionDenied(err):
		return err
	}
	return cerrdefs.ErrUnavailable.WithMessage(err.Error())
}
