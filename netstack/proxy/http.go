package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// lingerTimeout is how long the proxy discards input before it closes a connection. Unread input would
// turn the close into a reset, which can destroy the last response (RFC 9112 §9.6).
const lingerTimeout = 500 * time.Millisecond

// serveHTTP serves a client that speaks HTTP to its end.
func (s *Server) serveHTTP(ctx context.Context, c *client) {
	defer c.linger()
	for {
		req, err := readRequestHead(c.in)
		if err != nil {
			c.rejectHead(err)
			return
		}
		_ = c.SetDeadline(time.Time{}) // a closed connection fails below
		req.Request = req.WithContext(ctx)
		if !s.handle(c, req) || req.Close {
			return
		}
		_ = c.SetDeadline(time.Now().Add(idleTimeout))
		if _, err := c.in.Peek(1); err != nil {
			return
		}
		_ = c.SetDeadline(time.Now().Add(handshakeTimeout))
	}
}

// linger closes the connection for writing, and discards input for a short time.
func (c *client) linger() {
	splice.CloseWrite(c.Conn)
	_ = c.SetDeadline(time.Now().Add(lingerTimeout))
	_, _ = io.Copy(io.Discard, c.in)
}

// rejectHead answers a request that could not be read, unless the connection is to blame.
func (c *client) rejectHead(err error) {
	if _, broken := errors.AsType[*net.OpError](err); broken || errors.Is(err, io.EOF) {
		return
	}
	status := http.StatusBadRequest
	if errors.Is(err, errHeadTooLarge) {
		status = http.StatusRequestHeaderFieldsTooLarge
	}
	rw := newOwnResponse()
	http.Error(rw, "ovnd: invalid HTTP request: "+err.Error(), status)
	rw.send(c, &http.Request{Close: true})
}

// An ownResponse collects a response that comes from the proxy itself. It is an [http.ResponseWriter].
type ownResponse struct {
	bytes.Buffer
	header http.Header
	status int
}

func newOwnResponse() *ownResponse {
	return &ownResponse{header: make(http.Header), status: http.StatusOK}
}

func (w *ownResponse) Header() http.Header    { return w.header }
func (w *ownResponse) WriteHeader(status int) { w.status = status }

// send writes the response to r, and reports whether another request may follow. It does not wait for
// the body of r, which may never come.
func (w *ownResponse) send(c *client, r *http.Request) (keep bool) {
	resp := http.Response{
		ProtoMajor: 1, ProtoMinor: 1, StatusCode: w.status, Header: w.header, Request: r,
		Body: io.NopCloser(w), ContentLength: int64(w.Len()), Close: r.Close || r.ContentLength != 0,
	}
	var whole bytes.Buffer
	_ = resp.Write(&whole) // buffers do not fail
	_, err := c.Write(whole.Bytes())
	return err == nil && !resp.Close
}

// handle answers one request, and reports whether another may follow.
func (s *Server) handle(c *client, req *httpRequest) (keep bool) {
	rw, r := newOwnResponse(), req.Request
	if s.cfg.PAC != nil && !r.URL.IsAbs() && r.URL.Path == PACPath {
		s.servePAC(rw, r, c.Conn)
		return rw.send(c, r)
	}
	dialer := s.admit(c.Conn, r)
	switch {
	case r.Method != http.MethodConnect && !r.URL.IsAbs():
		http.Error(rw, "This is a proxy of ovnd (SOCKS5 and HTTP), not a web server. \"ovnd env\" prints the settings for it.", http.StatusBadRequest)
	case dialer == nil:
		rw.Header().Set("Proxy-Authenticate", `Basic realm="ovnd"`)
		http.Error(rw, "ovnd: the proxy needs a user and a password. \"ovnd env\" prints them.", http.StatusProxyAuthRequired)
		s.refused(c)
	case r.Method == http.MethodConnect:
		s.tunnel(c, r, dialer)
		return false
	case r.URL.Scheme != "http":
		http.Error(rw, "ovnd: use CONNECT for URLs with the scheme "+r.URL.Scheme, http.StatusNotImplemented)
	default:
		return s.forward(c, req, dialer)
	}
	return rw.send(c, r)
}

// admit returns the Dialer of a request's client, and nil if it is refused.
func (s *Server) admit(c net.Conn, r *http.Request) Dialer {
	given := r.Header.Get("Proxy-Authorization")
	if given == "" {
		return s.own(c)
	}
	user, password, ok := (&http.Request{Header: http.Header{"Authorization": {given}}}).BasicAuth()
	if !ok {
		return nil
	}
	return s.authenticated(c, user, password)
}

// tunnel serves CONNECT.
func (s *Server) tunnel(c *client, r *http.Request, dialer Dialer) {
	far, err := c.dial(r.Context(), dialer, r.Host)
	if err != nil {
		r.Close = true // early data may follow
		s.fail(c, r, err)
		return
	}
	defer cutWith(r.Context(), far)()
	c.carry([]byte("HTTP/1.1 200 Connection established\r\n\r\n"), far)
}

// forward serves a request in absolute form, and reports whether another may follow. Each has a
// connection of its own: the next may be for another server, or another user.
func (s *Server) forward(c *client, req *httpRequest, dialer Dialer) (keep bool) {
	far, err := req.dial(dialer)
	if err != nil {
		return s.fail(c, req.Request, err)
	}
	defer splice.Close(far)
	defer cutWith(req.Context(), far)()
	splice.SetAbortive(c.Conn, true) // until the response is complete
	r := startRelay(c, req, far)
	resp, err := r.respond()
	switch {
	case errors.Is(err, errNoResponse):
		req.Close = true
		s.fail(c, req.Request, err)
		splice.CloseWrite(c.Conn)
	case err == nil && resp.StatusCode == http.StatusSwitchingProtocols:
		r.tunnel()
		return false
	case err == nil && !resp.Close:
		splice.SetAbortive(c.Conn, false)
		return r.finish()
	case err == nil, errors.Is(err, io.EOF), resp == nil:
		splice.CloseWrite(c.Conn)
	default:
		splice.Reset(c.Conn) // otherwise a body without a length would seem complete
	}
	r.finish()
	return false
}

// fail answers a request that failed, with the reason (RFC 9209 §2). It reports whether another may follow.
func (s *Server) fail(c *client, r *http.Request, err error) (keep bool) {
	s.cfg.Log.Debug("proxy could not connect", "to", r.Host, "error", err)
	f, rw := failureOf(err), newOwnResponse()
	rw.Header().Set("Proxy-Status", "ovnd; error="+f.kind+"; details="+structured(err.Error()))
	http.Error(rw, "ovnd: "+err.Error(), f.status)
	return rw.send(c, r)
}

// structured returns text as a string of RFC 8941 §3.3.3.
func structured(text string) string {
	plain := strings.Map(func(c rune) rune {
		if c < ' ' || c > '~' {
			return '?'
		}
		return c
	}, text)
	return strconv.Quote(plain) // escapes only quotes and backslashes in such text
}
