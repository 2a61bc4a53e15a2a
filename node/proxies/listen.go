package proxies

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/node/config"
)

// listenLocal listens on ADDR:PORT or at the path of a unix socket, to which only this
// user may connect.
func listenLocal(listen string) (net.Listener, error) {
	if !filepath.IsAbs(listen) {
		ln, err := net.Listen(config.Family("tcp", listen), listen)
		if err != nil {
			return nil, invalidProxy("%v: choose another address or port", err)
		}
		return ln, nil
	}
	if err := removeStaleSocket(listen); err != nil {
		return nil, err
	}
	// The socket file gets the mode that the socket has when it is bound.
	cfg := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		cerr := c.Control(func(fd uintptr) { err = unix.Fchmod(int(fd), 0o600) })
		return errors.Join(cerr, err)
	}}
	ln, err := cfg.Listen(context.Background(), "unix", listen)
	if err != nil {
		return nil, invalidProxy("%v: choose another path", err)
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
		return invalidProxy("%s exists and is not a socket: choose another path", path)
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
	return invalidProxy("%s: %v: choose another path", path, fmt.Sprint(err))
}
