package apiserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/host/localsock"
)

// maxSocketPath is the longest path a unix socket can be bound to: sun_path of
// unix(7) less the terminating zero.
const maxSocketPath = len(unix.RawSockaddrUnix{}.Path) - 1

// Listen listens on the unix socket at path, with mode 0600. It creates the socket's
// directory with mode 0700 if it is missing; an existing one must belong to this user.
// It replaces the socket of a node that has ended. If a process listens on the socket,
// the error names it. Closing the listener removes the socket.
func Listen(path string) (net.Listener, error) {
	if len(path) > maxSocketPath {
		return nil, fmt.Errorf("api socket: path %s has %d bytes, but the path of a unix socket can have at most %d: choose a shorter --state-dir or XDG_RUNTIME_DIR", path, len(path), maxSocketPath)
	}
	dir, err := openPrivateDir(filepath.Dir(path))
	if err != nil {
		return nil, fmt.Errorf("api socket: %w", err)
	}
	defer func() { _ = dir.Close() }() // nothing was written
	// Without the lock, two nodes that start at the same time could remove each other's
	// socket. The lock ends with the descriptor.
	if err := unix.Flock(int(dir.Fd()), unix.LOCK_EX); err != nil {
		return nil, fmt.Errorf("api socket: locking %s: %w", dir.Name(), err)
	}
	if err := removeStale(path); err != nil {
		return nil, fmt.Errorf("api socket: %w", err)
	}
	ln, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("api socket: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, fmt.Errorf("api socket: %w", errors.Join(err, ln.Close()))
	}
	return ln, nil
}

// openPrivateDir creates the directory if it is missing, and checks that only this user
// has access.
func openPrivateDir(path string) (*os.File, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	info, err := dir.Stat()
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	if st, ok := info.Sys().(*syscall.Stat_t); ok && int(st.Uid) != os.Geteuid() {
		err = fmt.Errorf("directory %s belongs to uid %d, not to %d: give the socket a directory of your own", path, st.Uid, os.Geteuid())
	} else if info.Mode().Perm()&0o077 != 0 {
		err = fmt.Errorf("directory %s is open to others (mode %#o): chmod 700 %s", path, info.Mode().Perm(), path)
	}
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return dir, nil
}

// removeStale removes the socket at path if nobody listens on it.
func removeStale(path string) error {
	conn, err := localsock.RemoveStale(path)
	if err != nil {
		return fmt.Errorf("%w: move it away", err)
	}
	if conn == nil {
		return nil
	}
	defer func() { _ = conn.Close() }() // nothing was written
	who := "a process"
	if cred, err := localsock.PeerOf(conn); err == nil {
		who = fmt.Sprintf("process %d", cred.Pid)
	}
	return fmt.Errorf("%s is in use: %s listens on it; stop that node with `ovnd down`, or give this one a --state-dir of its own", path, who)
}

type peerKey struct{}

// withPeer stores in the context whether the connection's client may use the node: nil,
// or the reason to refuse its requests.
func withPeer(ctx context.Context, c net.Conn, others localsock.Admitter) context.Context {
	cred, err := localsock.PeerOf(c)
	if err == nil {
		ctx = localsock.WithPeerPID(ctx, int(cred.Pid))
		if err = allowUID(cred.Uid); err != nil && others.Admits(c, cred) {
			err = nil
		}
	}
	return context.WithValue(ctx, peerKey{}, err)
}

// allowUID allows the node's own user and root.
func allowUID(uid uint32) error {
	if self := os.Geteuid(); uid != 0 && int(uid) != self {
		return fmt.Errorf("uid %d may not use this node, it belongs to uid %d", uid, self)
	}
	return nil
}

// checkPeer refuses requests of other users. The socket's mode should have refused them
// already.
func checkPeer(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err, _ := r.Context().Value(peerKey{}).(error); err != nil {
			writeError(w, http.StatusForbidden, err.Error())
			return
		}
		next.ServeHTTP(w, r)
	})
}
