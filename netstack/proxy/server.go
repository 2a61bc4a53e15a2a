package proxy

import (
	"bufio"
	"cmp"
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/tcp/splice"
)

const (
	// handshakeTimeout is how long a client may take to send its request.
	handshakeTimeout = 10 * time.Second
	// idleTimeout ends idle HTTP connections.
	idleTimeout = 2 * time.Minute
	// maxConnections is the number of connections that one server serves at the same
	// time. Others wait in the kernel's backlog.
	maxConnections = 16 << 10
)

// A Dialer connects to the destination that a client requests. network is "tcp" or
// "udp", addr a host name or IP address with a port. Clients get the reply for the
// error of this package or the [syscall.Errno] that the Dialer's error wraps; HTTP
// clients also get its text.
type Dialer interface {
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
}

// Config describes a [Server].
type Config struct {
	// Authenticate returns the Dialer of a user, and nil if the password is wrong. It
	// must compare in constant time.
	Authenticate func(user, password string) Dialer
	// Own is the Dialer of clients without credentials. They must be processes of this
	// process's user unless Anybody is set. If Own is nil they are refused.
	Own     Dialer
	Anybody bool
	Log     *slog.Logger // nil discards
	// PAC returns the names and subnets for the proxy auto-config file at [PACPath]. nil: there is
	// none. Processes of this user get the file, and others with the query key=PACKey.
	PAC    func(ctx context.Context) (PAC, error)
	PACKey string
	// Drops counts dropped datagrams. It may be nil.
	Drops *drops.Counters
}

// A Server is a SOCKS5 and HTTP proxy. All methods are safe for concurrent use.
type Server struct {
	cfg   Config
	conns connections
}

// New returns a server without listeners. Serve adds them.
func New(cfg Config) *Server {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	s := &Server{cfg: cfg}
	s.conns.init()
	return s
}

// Active returns how many clients are connected.
func (s *Server) Active() int { return s.conns.count() }

// Serve accepts clients from ln until ctx ends. Then it closes ln, cuts every connection, and
// returns nil when their goroutines have ended. ln is a TCP or a unix socket; the file mode
// of a unix socket decides who may connect. Serve may be called for several listeners.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	return accept(ctx, ln, &s.conns, s.cfg.Log, s.serve)
}

// A client is the connection of one client.
type client struct {
	net.Conn
	in *bufio.Reader // read from this, not from Conn
}

// serve serves one client to its end.
func (s *Server) serve(ctx context.Context, conn net.Conn) {
	_ = conn.SetDeadline(time.Now().Add(handshakeTimeout)) // a closed connection fails below
	c := &client{Conn: conn, in: bufio.NewReader(conn)}
	first, err := c.in.Peek(1)
	if err != nil {
		return
	}
	if first[0] == socksVersion {
		s.serveSOCKS(ctx, c)
		return
	}
	s.serveHTTP(ctx, c)
}

// carry sends the last answer of the handshake, and copies between a client and the far end until both directions have
// ended. Data that the client sent before it got an answer is in its buffer.
func (c *client) carry(answer []byte, far net.Conn) {
	_ = c.SetDeadline(time.Time{})
	splice.SetAbortive(c.Conn, true) // from now on an EOF would pass for the server's
	if len(answer) > 0 {
		c.answer(answer...)
	}
	if early, _ := c.in.Peek(c.in.Buffered()); len(early) > 0 {
		if _, err := far.Write(early); err != nil {
			splice.Reset(c.Conn)
			splice.Reset(far)
			return
		}
	}
	Splice(c.Conn, far)
}

// own returns the Dialer of a client without credentials, and nil if the client is
// refused.
func (s *Server) own(c net.Conn) Dialer {
	if s.cfg.Own == nil {
		return nil
	}
	if !s.cfg.Anybody && !OwnProcess(c) {
		return nil
	}
	return s.cfg.Own
}

// authenticated returns the Dialer of a client with credentials, and nil if they are
// wrong. Empty credentials count as none.
func (s *Server) authenticated(c net.Conn, user, password string) Dialer {
	if user == "" && password == "" {
		return s.own(c)
	}
	if s.cfg.Authenticate == nil {
		return nil
	}
	return s.cfg.Authenticate(user, password)
}

// OwnProcess reports whether the other end of a connection belongs to a process of this
// user or, on Linux, of root. It is true for unix sockets, whose file mode decides who may
// connect. It is false for addresses of this machine other than loopback, because the
// node also connects from those on behalf of sandboxes.
func OwnProcess(c net.Conn) bool {
	if c.RemoteAddr().Network() == "unix" {
		return true
	}
	if !serving.AddrPort(c.RemoteAddr()).Addr().IsLoopback() {
		return false
	}
	return isOwnSocket(c.LocalAddr(), c.RemoteAddr())
}

// UserCheckLimit returns "" if this system names the user of a connection. Otherwise it returns a sentence
// for the user that says which clients [OwnProcess] accepts now.
func UserCheckLimit() string { return userCheckLimit() }

// isLocal reports whether the other end of a TCP connection is a socket of this machine.
func isLocal(c net.Conn) bool {
	local, remote := serving.AddrPort(c.LocalAddr()), serving.AddrPort(c.RemoteAddr())
	return remote.Addr().IsLoopback() || remote.Addr() == local.Addr()
}
