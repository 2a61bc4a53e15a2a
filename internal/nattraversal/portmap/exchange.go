package portmap

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
)

// controlPort is the router's port for PCP and NAT-PMP.
const controlPort = 5351

// maxAnswer is the largest PCP message in bytes.
const maxAnswer = 1100

// A request is repeated with exponential backoff between these delays (RFC 6886).
const firstRepeat, lastRepeat = 250 * time.Millisecond, 64 * time.Second

// errForeign is a parser's error for a datagram that does not answer the request.
var errForeign = errors.New("not an answer to this request")

// exchange sends a request to the router's control port, again and again until parse accepts or
// refuses an answer, or ctx ends.
func exchange[T any](ctx context.Context, p path, request []byte, parse func([]byte) (T, error)) (answer T, err error) {
	dialer := net.Dialer{LocalAddr: net.UDPAddrFromAddrPort(netip.AddrPortFrom(p.local, 0))}
	conn, err := dialer.DialContext(ctx, "udp4", netip.AddrPortFrom(p.gateway, controlPort).String())
	if err != nil {
		return answer, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	buf := make([]byte, maxAnswer)
	for repeat := backoff.New(firstRepeat, lastRepeat); ; {
		if _, err = conn.Write(request); err == nil {
			err = conn.SetReadDeadline(time.Now().Add(repeat.Next()))
		}
		for err == nil {
			var n int
			if n, err = conn.Read(buf); err != nil {
				break
			}
			answer, err = parse(buf[:n])
			if !errors.Is(err, errForeign) {
				return answer, err
			}
			err = nil
		}
		if ctx.Err() != nil {
			return answer, fmt.Errorf("no answer: %w", ctx.Err())
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return answer, err
		}
	}
}

// A clock is the router's time since it lost its mappings, as last seen.
type clock struct {
	at      time.Time
	seconds uint32
}

// restarted records the router's time and reports whether it is less than expected: then the router
// has lost its mappings. Its clock may be an eighth slower than ours (RFC 6886, 3.6).
func (c *clock) restarted(now time.Time, seconds uint32) bool {
	const tolerance = 2
	expected := float64(c.seconds) + now.Sub(c.at).Seconds()*7/8 - tolerance
	known := !c.at.IsZero()
	*c = clock{now, seconds}
	return known && float64(seconds) < expected
}
