package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// socketCheck is the time between two checks whether the Server's socket still exists.
// A logout may empty its directory, /run/user/UID.
var socketCheck = 2 * time.Second

// A socket is a socket on which a Server listens.
type socket struct {
	*net.UnixListener
	file fs.FileInfo
}

// listen creates a socket at path. It replaces an existing file.
func listen(path string) (s socket, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("sandbox socket: %w", err)
		}
	}()
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return s, err
	}
	addr, done, err := protocol.SocketAddr(path)
	if err != nil {
		return s, err
	}
	defer done()
	if s.UnixListener, err = net.ListenUnix("unixpacket", addr); err != nil {
		return s, err
	}
	// It would remove the name in addr, which may differ from path.
	s.SetUnlinkOnClose(false)
	err = os.Chmod(path, 0o600)
	if err == nil {
		s.file, err = os.Stat(path)
	}
	if err != nil {
		_ = s.Close()
	}
	return s, err
}

// keepSocket creates the socket again when it has been removed, until ctx ends. It
// calls accept with each new socket.
func (s *Server) keepSocket(ctx context.Context, accept func(socket)) {
	told := false
	for {
		select {
		case <-wakeup.AlignedAfter(socketCheck):
		case <-ctx.Done():
			return
		}
		if now, err := os.Stat(s.path); err == nil && os.SameFile(now, s.currentSocket().file) {
			continue
		}
		_ = os.MkdirAll(filepath.Dir(s.path), 0o700) // listen reports the error
		next, err := listen(s.path)
		if err != nil {
			if !told {
				s.log.Warn("the sandbox socket was removed and cannot be created again yet", "path", s.path, "error", err)
			}
			told = true
			continue
		}
		told = false
		s.log.Warn("created the sandbox socket again: it was removed", "path", s.path)
		s.mu.Lock()
		old := s.socket
		s.socket = next
		s.mu.Unlock()
		_ = old.Close() // it cannot be reached any more
		s.sendDir()
		accept(next)
	}
}

// sendDir gives the socket's directory to the shims that cannot see it. Without it they would not find the next node.
func (s *Server) sendDir() {
	dir, err := os.OpenFile(filepath.Dir(s.path), unix.O_PATH, 0)
	if err != nil {
		return // it was removed again, which the next check notices
	}
	defer dir.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	for p := range s.peers {
		if p.attached && p.holdsDir {
			_ = p.conn.SendInTime(protocol.NodeMessage{Kind: protocol.NodeDir}, int(dir.Fd())) // the shim may have ended
		}
	}
}

func (s *Server) currentSocket() socket {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.socket
}

// replaced reports whether the server has another socket now.
func (s *Server) replaced(old socket) bool { return s.currentSocket().UnixListener != old.UnixListener }
