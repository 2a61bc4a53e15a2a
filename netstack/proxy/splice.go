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

// spliceOr returns a caller's own function for [Splice], or Splice if that is nil. Such a function expects that
// Close delivers the queued data.
func spliceOr(own func(client, far net.Conn)) func(client, far net.Conn) {
	if own == nil {
		return Splice
	}
	return func(client, far net.Conn) {
		splice.SetAbortive(client, false)
		splice.SetAbortive(far, false)
		own(client, far)
	}
}

// cutWith makes a new connection to a server abortive, and cuts it if ctx ends before stop is called.
func cutWith(ctx context.Context, far net.Conn) (stop func() bool) {
	splice.SetAbortive(far, true)
	return context.AfterFunc(ctx, func() { splice.Cut(far) })
}
