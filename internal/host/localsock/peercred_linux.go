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
	socket, ok := conn.(*net.UnixConn)
	if !ok {
		return nil, fmt.Errorf("%T is not a unix socket", conn)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	var cred *unix.Ucred
	controlErr := raw.Control(func(fd uintptr) {
		cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := errors.Join(controlErr, err); err != nil {
		return nil, fmt.Errorf("peer's credentials: %w", err)
	}
	return cred, nil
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
