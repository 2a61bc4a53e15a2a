package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/dockersocket"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// socketCheckInterval is the time between two checks whether the API's socket is
// still there.
const socketCheckInterval = 2 * time.Second

// An apiSocket listens on the path of the API's socket, and on the socket that tasks mount. It creates both again if
// somebody removes the first, for example the system, which removes a user's runtime directory at
// logout. It implements [net.Listener].
type apiSocket struct {
	path      string
	shared    *dockersocket.Dir
	log       *slog.Logger
	recreated func()
	conns     chan net.Conn
	done      chan struct{}
	once      sync.Once
	work      sync.WaitGroup
}

// listenAPI calls recreated each time that it has created the socket again.
func listenAPI(path string, shared *dockersocket.Dir, log *slog.Logger, recreated func()) (*apiSocket, error) {
	lns, err := openAPISocket(path, shared)
	if err != nil {
		return nil, err
	}
	s := &apiSocket{path: path, shared: shared, log: log, recreated: recreated, conns: make(chan net.Conn), done: make(chan struct{})}
	s.work.Go(func() { s.serve(lns) })
	return s, nil
}

// A socketPair has the two listeners of an apiSocket.
type socketPair struct{ own, ofTasks net.Listener }

// close removes the own socket.
func (l socketPair) close() {
	_ = l.ofTasks.Close()
	_ = l.own.Close()
}

// openAPISocket creates the socket at path, and shares it with tasks.
func openAPISocket(path string, shared *dockersocket.Dir) (lns socketPair, err error) {
	if lns.own, err = apiserver.Listen(path); err != nil {
		return socketPair{}, err
	}
	if lns.ofTasks, err = shared.Share(); err != nil {
		return socketPair{}, errors.Join(err, lns.own.Close())
	}
	return lns, nil
}

// serve accepts connections until Close, on lns and on the listeners that replace them.
func (s *apiSocket) serve(lns socketPair) {
	file, _ := os.Lstat(s.path)
	s.startAccepting(lns)
	warned := false
	for range wakeup.AlignedTicks(s.done, socketCheckInterval) {
		if now, err := os.Lstat(s.path); err == nil && os.SameFile(now, file) {
			continue
		}
		next, err := openAPISocket(s.path, s.shared)
		if err != nil {
			if !warned {
				s.log.Warn("the node's socket was removed and cannot be created again yet", "error", err)
				warned = true
			}
			continue
		}
		s.log.Info("created the node's socket again: it was removed", "socket", s.path)
		// Closing the old listener must not remove the new socket.
		if old, ok := lns.own.(*net.UnixListener); ok {
			old.SetUnlinkOnClose(false)
		}
		lns.close()
		lns, warned = next, false
		file, _ = os.Lstat(s.path)
		s.recreated()
		s.startAccepting(lns)
	}
	lns.close()
}

func (s *apiSocket) startAccepting(lns socketPair) {
	s.work.Go(func() { s.accept(lns.own) })
	s.work.Go(func() { s.accept(lns.ofTasks) })
}

func (s *apiSocket) accept(ln net.Listener) {
	for {
		conn, err := serving.Accept(context.Background(), budget.API, ln.Accept, s.log)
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

// Admits implements localsock.Admitter.
func (s *apiSocket) Admits(conn net.Conn, peer *unix.Ucred) bool { return s.shared.Admits(conn, peer) }

// An apiListener adds the mounts of tasks to an apiSocket. It implements [apiserver.Listener].
type apiListener struct {
	*apiSocket
	tasks *workload.Runner
}

// ReadsOnly implements [apiserver.Listener].
func (l apiListener) ReadsOnly(conn net.Conn) func() bool {
	client := dockersocket.ClientOf(conn)
	return func() bool { return l.shared.ReadsOnly(client, l.tasks.BindsOf(client.Lineage)) }
}
