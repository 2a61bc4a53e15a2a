// Package serving has the parts that ovnd's servers share: the accept loop with admission control, the limit on pending
// handshakes, and the guard against DNS rebinding.
package serving

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// AddrPort returns the address of a TCP or UDP socket, with IPv4 unmapped, and the zero AddrPort for
// other kinds.
func AddrPort(a net.Addr) (ap netip.AddrPort) {
	if a, ok := a.(interface{ AddrPort() netip.AddrPort }); ok {
		ap = a.AddrPort()
	}
	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
}

// Accept returns the next connection of a listener, or an error once the listener is closed or ctx has ended. It resets
// the connections for which the budget has no room. After other errors, such as too many open files, it retries with
// backoff. log gets the first such error, and may be nil.
func Accept[C net.Conn](ctx context.Context, use budget.Use, accept func() (C, error), log *slog.Logger) (C, error) {
	for failures := 0; ; {
		c, err := accept()
		if err == nil && use.Admit(c) != nil {
			splice.Reset(c)
			continue
		}
		if err == nil || errors.Is(err, net.ErrClosed) || ctx.Err() != nil {
			return c, err
		}
		paused := errors.Is(err, os.ErrDeadlineExceeded) // for a handover
		if failures == 0 && log != nil && !paused {
			log.Warn("cannot accept connections, trying again", "error", err)
		}
		backoff.Sleep(ctx, backoff.Delay(5*time.Millisecond, time.Second, failures))
		failures++
	}
}

// AllowLargeDatagrams lets a socket send datagrams of any size. macOS sends none that is larger than the
// socket's buffer, whose default is 9,216 bytes.
func AllowLargeDatagrams(c *net.UDPConn) {
	_ = c.SetWriteBuffer(256 << 10) // the system's limit may be lower
}

// ListenDNS opens the UDP and the TCP socket of `up --dns`. With port 0 both get the same free one.
func ListenDNS(addr netip.AddrPort) (udp *net.UDPConn, tcp *net.TCPListener, err error) {
	udp, err = net.ListenUDP(localsock.Family("udp", addr.String()), net.UDPAddrFromAddrPort(addr))
	if err == nil {
		at := netip.AddrPortFrom(addr.Addr(), AddrPort(udp.LocalAddr()).Port())
		tcp, err = net.ListenTCP(localsock.Family("tcp", at.String()), net.TCPAddrFromAddrPort(at))
		if err == nil {
			return udp, tcp, nil
		}
		_ = udp.Close()
	}
	return nil, nil, fmt.Errorf("--dns %s: %w: choose another address or port", addr, err)
}
