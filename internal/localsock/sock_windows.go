package localsock

import (
	"context"
	"net"
)

// Dial connects to the daemon at path. If none runs, the error wraps [fs.ErrNotExist] or
// [syscall.ECONNREFUSED].
func Dial(ctx context.Context, path string) (net.Conn, error) { return dialLoopback(ctx, path) }

// Listen listens at path, in place of whatever is there: the caller must hold the directory's lock.
// Closing the listener removes path.
func Listen(path string) (net.Listener, error) { return listenLoopback(path) }
