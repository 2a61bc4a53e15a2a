package proxy

import (
	"context"
	"net"

	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// A splicer is a connection of package netstack, which has a faster way to copy. Guests do not link that package.
type splicer interface{ Splice(a, b net.Conn) }

// Splice copies between two connections until both directions have ended, and closes both. It passes on
// half-closes and resets.
func Splice(a, b net.Conn) {
	for _, c := range []net.Conn{a, b} {
		if s, ok := c.(splicer); ok {
			s.Splice(a, b)
			return
		}
	}
	splice.Conns(a, b)
}

// cutWith makes a new connection to a server abortive, and cuts it if ctx ends before stop is called.
func cutWith(ctx context.Context, far net.Conn) (stop func() bool) {
	splice.SetAbortive(far, true)
	return context.AfterFunc(ctx, func() { splice.Cut(far) })
}
