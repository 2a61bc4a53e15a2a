package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/internal/netutil"
	"github.com/ovnd/ovnd/internal/util/aligned"
	"github.com/ovnd/ovnd/internal/util/budget"
	"github.com/ovnd/ovnd/node/images"
)

// socketCheckInterval is the time between two checks whether the API's socket is
// still there.
const socketCheckInterval = 2 * time.Second

// An apiSocket listens on the path of the API's socket. It creates the socket again if
// somebody removes it, for example the system, which removes a user's runtime directory at
// logout. It implements [net.Listener].
type apiSocket struct {
	path      string
	log       *slog.Logger
	recreated func()
	conns     chan net.Conn
	done      chan struct{}
	once      sync.Once
	work      sync.WaitGroup
}

// listenAPI calls recreated each time that it has created the socket again.
func listenAPI(path string, log *slog.Logger, recreated func()) (*apiSocket, error) {
	ln, err := openAPISocket(path)
	if err != nil {
		return nil, err
	}
	s := &apiSocket{path: path, log: log, recreated: recreated, conns: make(chan net.Conn), done: make(chan struct{})}
	s.work.Go(func() { s.serve(ln) })
	return s, nil
}

// openAPISocket creates the socket at path, and shares it with tasks.
func openAPISocket(path string) (net.Listener, error) {
	ln, err := api.Listen(path)
	if err != nil {
		return nil, err
	}
	if err := images.ShareSocket(path); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}

// serve accepts connections until Close, on first and on the listeners that replace it.
func (s *apiSocket) serve(first net.Listener) {
	file, _ := os.Lstat(s.path)
	s.work.Go(func() { s.accept(first) })
	ln, warned := first, false
	for range aligned.Ticks(s.done, socketCheckInterval) {
		if now, err := os.Lstat(s.path); err == nil && os.SameFile(now, file) {
			continue
		}
		next, err := openAPISocket(s.path)
		if err != nil {
			if !warned {
				s.log.Warn("the node's socket was removed and cannot be created again yet", "error", err)
				warned = true
			}
			continue
		}
		s.log.Info("created the node's socket again: it was removed", "socket", s.path)
		// Closing the old listener must not remove the new socket.
		if old, ok := ln.(*net.UnixListener); ok {
			old.SetUnlinkOnClose(false)
		}
		_ = ln.Close()
		ln, warned = next, false
		file, _ = os.Lstat(s.path)
		s.recreated()
		s.work.Go(func() { s.accept(next) })
	}
	_ = ln.Close() // removes the socket
}

func (s *apiSocket) accept(ln net.Listener) {
	for {
		conn, err := netutil.Accept(context.Background(), budget.API, ln.Accept, s.log)
		if err != nil {
			return
		}
		select {
		case s.conns <- conn:
		case <-s.done:
			_ = conn.Close() // nothing was written
			return
		}
	}
}

// Accept implements net.Listener.
func (s *apiSocket) Accept() (net.Conn, error) {
	select {
	case conn := <-s.conns:
		return conn, nil
	case <-s.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (s *apiSocket) Close() error {
	s.once.Do(func() { close(s.done) })
	s.work.Wait()
	return nil
}

// Addr implements net.Listener.
func (s *apiSocket) Addr() net.Addr { return &net.UnixAddr{Name: s.path, Net: "unix"} }
