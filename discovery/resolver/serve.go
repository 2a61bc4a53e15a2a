package resolver

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

const (
	maxQuery = 4096 // bytes; enough for all usual EDNS options
	// receiveBuffer holds a burst of questions, in bytes. A lost question costs its client a whole timeout.
	receiveBuffer = 4 << 20
	// idleTimeout is how long a TCP client may be silent, between queries or
	// within one (RFC 7766 §6.2.3).
	idleTimeout = 10 * time.Second
	// retryDelay is the delay after an error of the UDP socket. After maxRetries errors in a
	// row the server stops using the socket, unless they are a shortage, such as of memory.
	retryDelay = 20 * time.Millisecond
	maxRetries = 250
)

// A client is a scope that is being served.
type client struct {
	s     *Server
	scope Scope
	// aliases are scope.Aliases in lower case.
	aliases map[string]string
	own     netip.AddrPort // the served address, if the client is the host
	// search are the search domains at the time when the client was started; its
	// resolv.conf contains them.
	search      []string
	firstSearch []string // the configured domains that search was made from
	searches    searches
	pairs       pairs
	verdicts    verdicts
	inside      *insideClient // nil: use the host's name servers
	health      healthTable   // of the name servers that only the client reaches

	udp     net.PacketConn
	tcp     net.Listener
	workers workers
}

// Serve answers queries from both sockets until ctx ends, then returns nil. It returns
// an error if a socket fails permanently. It closes both sockets, and all its
// goroutines have ended when it returns.
func (s *Server) Serve(ctx context.Context, scope Scope, udp net.PacketConn, tcp net.Listener) error {
	c := s.client(scope)
	c.udp, c.tcp = udp, tcp
	if scope.All {
		c.own = serving.AddrPort(udp.LocalAddr())
	}
	if socket, ok := udp.(*net.UDPConn); ok {
		_ = socket.SetReadBuffer(receiveBuffer) // the kernel grants at most net.core.rmem_max
	}

	g, gctx := errgroup.WithContext(ctx)
	c.workers.ctx, c.workers.cancel = context.WithCancel(gctx)
	defer c.workers.stop()
	g.Go(func() error {
		<-gctx.Done()
		err := errors.Join(udp.Close(), tcp.Close()) // unblocks both
		if c.inside != nil {
			err = errors.Join(err, c.inside.Conn.Close())
		}
		return err
	})
	if c.inside != nil {
		g.Go(func() error { c.inside.receive(s); return nil })
	}
	g.Go(func() error { return c.serveUDP(gctx) })
	g.Go(func() error { return c.serveTCP(gctx, g) })
	err := g.Wait()
	if ctx.Err() != nil {
		return nil // the sockets were closed on purpose
	}
	return err
}

func (s *Server) client(scope Scope) *client {
	c := &client{s: s, scope: scope, inside: newInsideClient(scope.Inside), aliases: make(map[string]string, len(scope.Aliases))}
	c.firstSearch = c.configuredSearch()
	c.search = canonicalDomains(c.firstSearch)
	for alias, name := range scope.Aliases {
		c.aliases[strings.ToLower(alias)] = strings.ToLower(name)
	}
	return c
}

// serveUDP answers questions immediately if possible, and enqueues the others.
func (c *client) serveUDP(ctx context.Context) error {
	in, out := make([]byte, maxQuery), make([]byte, 0, maxQuery)
	for failures := 0; ; {
		n, from, err := c.udp.ReadFrom(in)
		if err != nil {
			failures++
			if c.retries(ctx, failures, err) {
				continue
			}
			return fmt.Errorf("DNS over UDP: %w", err)
		}
		failures = 0
		c.s.stats.queries.Add(1)

		q, reply := c.read(in[:n], false)
		if q == nil {
			c.sendUDP(reply, dns.MinMsgSize, from, out)
			continue
		}
		if reply = c.answer(q); reply != nil {
			c.sendUDP(c.observe(q, reply), q.size, from, out)
			continue
		}
		c.enqueue(q, func(reply *dns.Msg) { c.sendUDP(c.observe(q, reply), q.size, from, nil) })
	}
}

// sendUDP sends reply, truncated to size bytes, unless it is nil. It ignores errors.
// out is a buffer for the packet.
func (c *client) sendUDP(reply *dns.Msg, size int, to net.Addr, out []byte) {
	if reply == nil {
		return
	}
	if packed := pack(reply, size, out); packed != nil {
		_, _ = c.udp.WriteTo(packed, to)
	}
}

// retries reports whether to use a socket again after an error, and waits before that.
func (c *client) retries(ctx context.Context, failures int, err error) bool {
	broken := failures > maxRetries && !budget.IsShortage(err)
	if ctx.Err() != nil || errors.Is(err, net.ErrClosed) || broken {
		return false
	}
	if failures == 1 {
		c.s.log.Warn("cannot receive on a DNS socket", "error", err)
	}
	return backoff.Sleep(ctx, retryDelay)
}

// serveTCP uses one goroutine per connection. At the limit, new connections wait in the
// kernel's queue until one ends, at the latest after idleTimeout.
func (c *client) serveTCP(ctx context.Context, g *errgroup.Group) error {
	slots := make(chan struct{}, c.s.cfg.Connections)
	for {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		conn, err := serving.Accept(ctx, budget.DNS, c.tcp.Accept, c.s.log)
		if err != nil {
			return fmt.Errorf("DNS over TCP: %w", err)
		}
		g.Go(func() error {
			defer func() { <-slots }()
			c.serveConn(ctx, conn)
			return nil
		})
	}
}

// serveConn answers the queries of one connection, until the client closes it or sends a
// message that is not a query. A slow answer delays no other (RFC 7766 §6.2.1.1).
func (c *client) serveConn(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var unanswered sync.WaitGroup
	defer unanswered.Wait() // the client may have closed only its own direction
	in := make([]byte, maxQuery)
	for {
		_ = conn.SetReadDeadline(time.Now().Add(idleTimeout))
		n, err := readFrame(conn, in)
		if err != nil {
			return
		}
		c.s.stats.queries.Add(1)
		c.s.stats.tcp.Add(1)

		q, reply := c.read(in[:n], true)
		if q == nil {
			if reply == nil {
				return
			}
			sendTCP(conn, reply)
			continue
		}
		q.tcpPort = serving.AddrPort(conn.RemoteAddr()).Port()
		if reply = c.answer(q); reply != nil {
			sendTCP(conn, c.observe(q, reply))
			continue
		}
		unanswered.Add(1)
		c.enqueue(q, func(reply *dns.Msg) {
			defer unanswered.Done()
			sendTCP(conn, c.observe(q, reply))
		})
	}
}

// sendTCP sends an answer with one call of Write, which concurrent calls do not interrupt. It closes the connection
// if that fails.
func sendTCP(conn net.Conn, reply *dns.Msg) {
	packed := pack(reply, dns.MaxMsgSize, nil)
	if packed == nil {
		conn.Close()
		return
	}
	_ = conn.SetDeadline(time.Now().Add(idleTimeout))
	if _, err := conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(packed))), packed...)); err != nil {
		conn.Close()
	}
}

// readFrame reads a length and a message of that length (RFC 1035 §4.2.2).
func readFrame(r io.Reader, buf []byte) (int, error) {
	if _, err := io.ReadFull(r, buf[:2]); err != nil {
		return 0, err
	}
	n := int(binary.BigEndian.Uint16(buf))
	if n > len(buf) {
		return 0, fmt.Errorf("the query is too large: %d bytes", n)
	}
	return io.ReadFull(r, buf[:n])
}
