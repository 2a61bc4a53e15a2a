package netstack

import (
	"io"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// lastDataTime is how long a connection outlives its task if that has sent all its data. A slow client may still have
// megabytes to read from this node's buffers.
const lastDataTime = time.Minute

// serverHasEnded reports whether the server's FIN has arrived. c is a connection to a server, or a [carrier].
func serverHasEnded(c any) bool {
	switch c := c.(type) {
	case *proxyConn:
		return serverHasEnded(c.far)
	case *stackPair:
		return serverHasEnded(c.up.to)
	case io.Closer:
		return splice.StatusOf(c).HasFIN
	}
	return false
}
