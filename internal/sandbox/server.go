package sandbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// Devices are the devices of one interface, as a shim passes them to the node.
type Devices struct {
	Interface Interface
	Queues    []*os.File
}

// Close closes the queues.
func (d Devices) Close() { sys.CloseFiles(d.Queues) }

// An Attachment has the data that a shim sends to the node when it attaches.
type Attachment struct {
	ID, Token string
	PID       int       // of the shim, in this process's pid namespace
	Devices   []Devices // without those that were removed from the sandbox
	Resolver  *Resolver // nil unless Spec.Resolver is set
	Session   *Session  // until Detach
}

// A Handler is called when sandboxes attach and detach. Calls for different sandboxes
// may be concurrent; calls for one sandbox come in order.
type Handler interface {
	// Attach is called when a shim sends its devices: at its start, and again after
	// the node was restarted or the connection was lost. The handler must compare the
	// token in constant time. If it returns nil, it owns the devices' queues and the
	// resolver's sockets. Otherwise the Server closes them and the shim reports the
	// error; if Gone(err) is true, the shim ends the command.
	Attach(ctx context.Context, a Attachment) error
	// Detach is called once for each Attach that returned nil, after the
	// shim's connection has ended.
	Detach(id string)
}

const (
	// maxConnections limits the sandboxes of a node.
	maxConnections = 4096
	// helloTimeout limits the time until a connection's first message.
	helloTimeout = 5 * time.Second
	// acceptRetry is the delay after a lack of descriptors or memory.
	acceptRetry = 100 * time.Millisecond
	// goodbyeMargin is the time that Goodbye waits in addition to protocol.EndGrace, which a
	// shim needs at most.
	goodbyeMargin = 2 * time.Second
)

var errClosing = errors.New("the node is shutting down")

// A Server accepts the connections of the sandboxes' shims.
type Server struct {
	path    string
	handler Handler
	log     *slog.Logger

	mu      sync.Mutex
	socket  socket
	closing bool // Goodbye was said
	peers   map[*peer]bool
	ids     map[string]*peer // one peer to a sandbox
	changed chan struct{}    // closed and replaced when peers shrinks
}

// NewServer listens on a unix socket at socketPath, with mode 0600. It replaces a
// socket that an earlier node left there. The caller must make sure that no other node
// uses the path. If log is nil, nothing is logged.
func NewServer(socketPath string, h Handler, log *slog.Logger) (*Server, error) {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	socket, err := listen(socketPath)
	if err != nil {
		return nil, err
	}
	return &Server{
		path: socketPath, socket: socket, handler: h, log: log,
		peers:   make(map[*peer]bool),
		ids:     make(map[string]*peer),
		changed: make(chan struct{}),
	}, nil
}

// Run serves until ctx ends, and then returns nil. It closes the connections, so that
// the shims look for a new node, and removes the socket.
func (s *Server) Run(ctx context.Context) error {
	g, gctx := errgroup.WithContext(ctx)
	served, closeServed := context.WithCancel(context.WithoutCancel(ctx))
	accept := func(from socket) {
		g.Go(func() error { return s.accept(gctx, served, g, from) })
	}
	accept(s.currentSocket())
	g.Go(func() error {
		s.keepSocket(gctx, accept)
		// Close the socket first: a shim that has lost its connection would connect
		// again.
		defer closeServed()
		return errors.Join(os.Remove(s.path), s.currentSocket().Close())
	})
	err := g.Wait()
	if ctx.Err() != nil {
		return nil // ctx has ended
	}
	return err
}

// accept serves the connections of a socket until the socket is closed.
func (s *Server) accept(ctx, served context.Context, g *errgroup.Group, from socket) error {
	for {
		c, err := from.AcceptUnix()
		if budget.IsShortage(err) {
			s.log.Warn("sandbox connection not accepted", "error", err)
			backoff.Sleep(ctx, acceptRetry)
			continue
		}
		if err != nil && s.replaced(from) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("sandbox socket: %w", err)
		}
		g.Go(func() error {
			s.serve(served, c)
			return nil
		})
	}
}

// End tells the shim of sandbox id, if it is attached, that the sandbox no longer
// exists. The shim ends its command and shows reason.
func (s *Server) End(id, reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.ids[id]; p != nil && p.attached {
		p.answer(protocol.NodeGone, reason)
	}
}

// Goodbye tells all shims to end their commands. It returns when they have ended. Shims that
// have not after 12 seconds are killed. From then on the server refuses sandboxes. Call it
// only while Run runs.
func (s *Server) Goodbye() {
	s.mu.Lock()
	s.closing = true
	for p := range s.peers {
		if p.attached {
			p.answer(protocol.NodeGoodbye, "")
		}
	}
	s.mu.Unlock()

	killed, deadline := false, time.After(protocol.EndGrace+goodbyeMargin)
	for {
		s.mu.Lock()
		left, changed := len(s.peers), s.changed
		s.mu.Unlock()
		if left == 0 {
			return
		}
		select {
		case <-changed:
		case <-deadline:
			if killed {
				s.log.Warn("sandboxes did not end", "left", left)
				return
			}
			s.killAll()
			killed, deadline = true, time.After(goodbyeMargin)
		}
	}
}

// killAll kills the shims whose sandboxes still have processes.
func (s *Server) killAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for p := range s.peers {
		if p.attached {
			p.session.killShim()
		}
	}
}

// Gone reports whether err means that a sandbox cannot be attached again.
func Gone(err error) bool { return errors.Is(err, ErrGone) }
