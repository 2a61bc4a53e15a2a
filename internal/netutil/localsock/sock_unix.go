//go:build unix

package localsock

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
)

// Dial connects to the daemon at path. If none runs, the error wraps [fs.ErrNotExist] or
// [syscall.ECONNREFUSED].
func Dial(ctx context.Context, path string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", path)
}

// Listen listens at path, in place of whatever is there: the caller must hold the directory's lock.
// Closing the listener removes path.
func Listen(path string) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	ln, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}
