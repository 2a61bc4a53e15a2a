//go:build unix

package sessions

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// listenPath listens on a unix socket to which only this user may connect.
func listenPath(listen string) (net.Listener, error) {
	if err := removeStaleSocket(listen); err != nil {
		return nil, err
	}
	// On Linux the socket file gets the mode that the socket has when it is bound. On macOS the umask
	// decides until the Chmod below.
	cfg := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		if runtime.GOOS != "linux" {
			return nil
		}
		var err error
		cerr := c.Control(func(fd uintptr) { err = unix.Fchmod(int(fd), 0o600) })
		return errors.Join(cerr, err)
	}}
	ln, err := cfg.Listen(context.Background(), "unix", listen)
	if err != nil {
		return nil, invalid("%v: choose another path", err)
	}
	if err := os.Chmod(listen, 0o600); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}

// removeStaleSocket removes a socket on which no process listens.
func removeStaleSocket(path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil && info.Mode().Type() != fs.ModeSocket {
		return invalid("%s exists and is not a socket: choose another path", path)
	}
	if err != nil {
		return err
	}
	conn, err := net.DialTimeout("unix", path, time.Second)
	if errors.Is(err, unix.ECONNREFUSED) {
		return os.Remove(path)
	}
	if err == nil {
		_ = conn.Close() // nothing was written
		err = errors.New("another program listens there")
	}
	return invalid("%s: %v: choose another path", path, fmt.Sprint(err))
}
