//go:build !linux

package splice

import "net"

// copyBulk copies nothing: only Linux has splice(2).
func (*Pair) copyBulk(_, _ net.Conn, _ *streamBuffers, _ *Writes) error { return nil }
