//go:build unix

package sessions

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/netutil/localsock"
)

// listenPath listens on a unix socket to which only this user may connect.
func listenPath(listen string) (net.Listener, error) {
	inUse, err := localsock.RemoveStale(listen)
	if inUse != nil {
		_ = inUse.Close() // nothing was written
		err = fmt.Errorf("%s: another program listens there", listen)
	}
	if err != nil {
		return nil, invalid("%v: choose another path", err)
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
