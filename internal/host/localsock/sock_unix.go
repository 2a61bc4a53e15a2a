//go:build unix

package localsock

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"
	"time"
)

// Dial connects to the daemon at path. If none runs, the error wraps [fs.ErrNotExist] or
// [syscall.ECONNREFUSED].
func Dial(ctx context.Context, path string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", path)
}

// Listen listens on path, and replaces any file there: the caller must hold the directory's lock. Closing the listener removes path.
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

// RemoveStale removes the unix socket at path if no process listens on it. If a process listens, RemoveStale returns a
// connection to that process, which the caller closes.
func RemoveStale(path string) (inUse net.Conn, err error) {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, err
	case info.Mode().Type() != fs.ModeSocket:
		return nil, fmt.Errorf("%s exists and is not a socket", path)
	}
	conn, err := net.DialTimeout("unix", path, time.Second)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return nil, os.Remove(path)
	}
	if err != nil {
		return nil, fmt.Errorf("%s exists and cannot be checked: %w", path, err)
	}
	return conn, nil
}
