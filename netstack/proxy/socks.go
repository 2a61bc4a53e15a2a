package proxy

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// serveSOCKS serves a client that speaks SOCKS5 to its end.
func (s *Server) serveSOCKS(ctx context.Context, c *client) {
	_, _ = c.in.Discard(1) // the version, which serve has checked
	dialer, err := s.authenticate(c)
	if err != nil || dialer == nil {
		return
	}
	req, err := readRequest(c.in)
	switch {
	case errors.Is(err, errAddressType):
		c.reply(replyNoAddressType)
	case err != nil:
		return
	case req.command == commandConnect:
		s.connect(ctx, c, dialer, req.addr)
	case req.command == commandAssociate:
		s.associate(ctx, c, dialer, req.addr)
	default:
		c.reply(replyNoCommand)
	}
}

// authenticate negotiates the method and returns the client's Dialer. It returns nil if
// the client was refused.
func (s *Server) authenticate(c *client) (Dialer, error) {
	methods, err := readMethods(c.in)
	if err != nil {
		return nil, err
	}
	none := false
	for _, m := range methods {
		switch m {
		case methodPassword:
			return s.password(c)
		case methodNone:
			none = true
		}
	}
	var dialer Dialer
	answer := byte(methodRefused)
	if none {
		dialer = s.own(c.Conn)
		if dialer != nil {
			answer = methodNone
		}
	}
	c.answer(socksVersion, answer)
	if dialer == nil {
		s.refused(c)
	}
	return dialer, nil
}

// password authenticates a client by user name and password.
func (s *Server) password(c *client) (Dialer, error) {
	c.answer(socksVersion, methodPassword)
	user, password, err := readPassword(c.in)
	if err != nil {
		return nil, err
	}
	const failed = 1 // any value but 0
	dialer := s.authenticated(c.Conn, user, password)
	status := byte(0)
	if dialer == nil {
		status = failed
	}
	c.answer(passwordVersion, status)
	if dialer == nil {
		s.refused(c)
	}
	return dialer, nil
}

func (s *Server) refused(c *client) {
	s.cfg.Log.Warn("proxy client refused: no valid credentials, and not a process of this user", "client", c.RemoteAddr())
}

// answer sends a message of the handshake. It ignores errors: a client may send its request and its data
// at once and close, and they still have to arrive.
func (c *client) answer(message ...byte) { _, _ = c.Write(message) }

// dial connects to the destination of a client that has sent its request.
func (c *client) dial(ctx context.Context, dialer Dialer, addr string) (net.Conn, error) {
	dial := func(ctx context.Context) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", addr) }
	if c.in.Buffered() > 0 {
		return dial(ctx) // the data has to arrive even if the client closes
	}
	return dialFor(ctx, c.Conn, dial)
}

// reply tells the client that its request has failed.
func (c *client) reply(why byte) {
	c.answer(appendReply(nil, why, serving.AddrPort(nil))...)
}

// connect serves CONNECT.
func (s *Server) connect(ctx context.Context, c *client, dialer Dialer, addr string) {
	_ = c.SetDeadline(time.Time{}) // the client has sent its request
	far, err := c.dial(ctx, dialer, addr)
	if err != nil {
		s.cfg.Log.Debug("proxy could not connect", "to", addr, "error", err)
		c.reply(failureOf(err).reply)
		return
	}
	defer cutWith(ctx, far)()
	c.carry(appendReply(nil, replySucceeded, serving.AddrPort(far.LocalAddr())), far)
}
