package sandbox

import (
	"context"
	"net/netip"

	"github.com/ovnd/ovnd/internal/sandbox/sockets"
)

// Socket returns a non-blocking TCP socket in the sandbox's network namespace, see
// [sockets.Pool.Take]. The error is [sockets.ErrNone] if the sandbox was started by an older
// version, or if its kernel or container does not allow the settings.
func (s *Session) Socket(ctx context.Context, from netip.AddrPort) (fd int, err error) {
	return s.sockets.Take(ctx, from)
}

// AbortSocket resets the connection of a socket from Socket, and closes it: see [sockets.Pool.Abort].
func (s *Session) AbortSocket(fd int) { s.sockets.Abort(fd) }

// StopSockets makes later calls of Socket fail.
func (s *Session) StopSockets() { s.sockets.Fail(sockets.ErrNone) }

// receiveSockets receives sockets from the shim.
func (s *Session) receiveSockets(fds []int) {
	if err := s.sockets.Add(fds); err != nil {
		s.log.Warn("cannot open sockets in a sandbox: the node connects to it via the switch instead", "error", err)
	}
}
