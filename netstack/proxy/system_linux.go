package proxy

import (
	"net"

	"github.com/ovnd/ovnd/netstack"
)

// Splice copies between two connections until both directions have ended, and closes both. It passes on
// half-closes and resets.
func Splice(a, b net.Conn) { netstack.Splice(a, b) }

// userCheckLimit is empty: Linux names the user of each socket.
func userCheckLimit() string { return "" }
