// Package liveness decides when a TCP connection between the members of a swarm is dead, and when to dial again.
//
// While packets are lost, TCP doubles its retransmission timeout up to two minutes, and so may stay silent long after the
// network works again. A new connection starts without that backoff. So:
//
//   - A connection is dead when the other machine has acknowledged nothing for [Timeout]. The other kernel
//     acknowledges also while its process is busy or paused. An idle connection sends nothing for this rule.
//     On Linux, Adapt gives a connection more time while its line is slow.
//   - A dial ends after the same time.
//   - The next dial follows within [MaxPause].
package liveness

import (
	"context"
	"math/rand/v2"
	"net"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

const (
	// Timeout is how long a SYN or data may stay unacknowledged. With a round trip of 300 ms, TCP sends a segment four
	// times until then.
	Timeout = 4 * time.Second
	// MinPause is the pause after the first dial that fails.
	MinPause = 100 * time.Millisecond
	// MaxPause limits the later pauses.
	MaxPause = time.Second
)

// Dialer returns a dialer that gives up after [Timeout]. That includes the lookup of a name, so pass it addresses.
func Dialer() *net.Dialer { return &net.Dialer{Timeout: Timeout} }

// Dial connects to a host and port, and watches the connection. On Linux each address of the host gets [Timeout],
// however long the lookup has taken.
func Dial(ctx context.Context, addr string) (net.Conn, error) {
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		watch(raw)
		return nil
	}}
	return dialer.DialContext(ctx, "tcp", addr)
}

// Watch makes reads and writes of conn fail once it is dead. conn may wrap its socket, as TLS does. Watch does nothing
// without a socket, or on a system that lacks the option.
//
// Linux also ends a connection whose peer has offered no window for that long, so the peer has to keep reading.
func Watch(conn net.Conn) {
	if raw := sendq.RawSocket(conn); raw != nil {
		watch(raw)
	}
}

func watch(raw syscall.RawConn) {
	_ = raw.Control(func(fd uintptr) { _ = setUserTimeout(fd, Timeout) }) // it fails for sockets other than TCP's
}

// Pauses returns the pauses between the dials of one connection.
func Pauses() *backoff.Backoff { return backoff.New(MinPause, MaxPause) }

// Jitter returns between half and all of a pause, so that the clients of a server that returns do not dial at once.
func Jitter(pause time.Duration) time.Duration { return pause/2 + rand.N(pause/2) }
