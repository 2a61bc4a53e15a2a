package localsock

import (
	"context"
	"errors"
	"fmt"
	"net"

	"golang.org/x/sys/unix"
)

// This file identifies the process at the other end of a Unix socket (unix(7), SO_PEERCRED).

// PeerOf returns the credentials of the process at the other end: the client, or on the client's side the listening process.
func PeerOf(conn net.Conn) (*unix.Ucred, error) {
	var cred *unix.Ucred
	err := control(conn, func(fd int) (err error) {
		cred, err = unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("peer's credentials: %w", err)
	}
	return cred, nil
}

// PeerHasEnded reports whether the process that has connected is gone, so that its ID may now be that of another.
// Before Linux 6.5 the kernel cannot tell, and the result is false.
func PeerHasEnded(conn net.Conn) bool {
	err := control(conn, func(fd int) error {
		pidfd, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEERPIDFD)
		if err != nil {
			return err
		}
		return errors.Join(unix.PidfdSendSignal(pidfd, 0, nil, 0), unix.Close(pidfd))
	})
	return errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) // the kernels differ
}

// control calls f with the descriptor of a Unix socket.
func control(conn net.Conn, f func(fd int) error) error {
	socket, ok := conn.(*net.UnixConn)
	if !ok {
		return fmt.Errorf("%T is not a unix socket", conn)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	controlErr := raw.Control(func(fd uintptr) { err = f(int(fd)) })
	return errors.Join(controlErr, err)
}

// An Admitter is a listener that can admit clients which the server would otherwise refuse because of their user ID.
type Admitter interface {
	// Admits reports whether the client of conn may use the server, whatever its user ID is.
	Admits(conn net.Conn, peer *unix.Ucred) bool
}

type pidKey struct{}

// WithPeerPID returns a context for the requests of a process.
func WithPeerPID(ctx context.Context, pid int) context.Context {
	return context.WithValue(ctx, pidKey{}, pid)
}

// PeerPID returns the process ID in a request's context, 0 if it is unknown.
func PeerPID(ctx context.Context) int {
	pid, _ := ctx.Value(pidKey{}).(int)
	return pid
}
