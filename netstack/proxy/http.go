package proxy

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"strconv"
	"strings"
	"sync"
	"time"
)

// An httpProxy serves the HTTP clients of one listener. It is the [net.Listener] of an
// [http.Server], and returns connections after their first byte was read.
type httpProxy struct {
	s     *Server
	addr  net.Addr
	conns chan net.Conn
	done  chan struct{}
}

type clientKey struct{}

func newHTTPProxy(s *Server, addr net.Addr) *httpProxy {
	return &httpProxy{s: s, addr: addr, conns: make(chan net.Conn), done: make(chan struct{})}
}

// run serves until ctx ends.
func (w *httpProxy) run(ctx context.Context) {
	srv := &http.Server{
		Handler: http.HandlerFunc(w.handle), ReadHeaderTimeout: handshakeTimeout, IdleTimeout: idleTimeout,
		BaseContext: func(net.Listener) context.Context { return ctx },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, clientKey{}, c) },
		ErrorLog:    slog.NewLogLogger(w.s.cfg.Log.Handler(), slog.LevelDebug),
	}
	var closing sync.WaitGroup
	closing.Go(func() {
		<-ctx.Done()
		close(w.done)
		_ = srv.Close() // its error is that of a connection
	})
	_ = srv.Serve(w) // until then
	closing.Wait()
}

// Accept implements [net.Listener].
func (w *httpProxy) Accept() (net.Conn, error) {
	select {
	case c := <-w.conns:
		return c, nil
	case <-w.done:
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener].
func (w *httpProxy) Close() error { return nil }

// Addr implements [net.Listener].
func (w *httpProxy) Addr() net.Addr { return w.addr }

// An httpClient is a client whose connection the HTTP server closes.
type httpClient struct {
	*client
	once   sync.Once
	closed chan struct{}
}

// Close implements [net.Conn].
func (c *httpClient) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// serve serves a client until its connection is closed.
func (w *httpProxy) serve(c *client) {
	_ = c.SetDeadline(time.Time{}) // the HTTP server sets its own
	wc := &httpClient{client: c, closed: make(chan struct{})}
	select {
	case w.conns <- wc:
		<-wc.closed
	case <-w.done:
	}
}

// handle answers one request.
func (w *httpProxy) handle(rw http.ResponseWriter, r *http.Request) {
	c := r.Context().Value(clientKey{}).(*httpClient) // set by ConnContext
	if w.s.cfg.PAC != nil && !r.URL.IsAbs() && r.URL.Path == PACPath {
		w.s.servePAC(rw, r, c.Conn)
		return
	}
	dialer := w.s.admit(c.Conn, r)
	switch {
	case r.Method != http.MethodConnect && !r.URL.IsAbs():
		refuse(rw, r, "This is a proxy of ovnd (SOCKS5 and HTTP), not a web server. \"ovnd env\" prints the settings for it.", http.StatusBadRequest)
	case dialer == nil:
		rw.Header().Set("Proxy-Authenticate", `Basic realm="ovnd"`)
		refuse(rw, r, "ovnd: the proxy needs a user and a password. \"ovnd env\" prints them.", http.StatusProxyAuthRequired)
		w.s.refused(c.client)
	case r.Method == http.MethodConnect:
		w.connect(rw, r, c, dialer)
	case r.URL.Scheme != "http":
		refuse(rw, r, "ovnd: use CONNECT for "+r.URL.Scheme, http.StatusNotImplemented)
	default:
		w.forward(rw, r, dialer)
	}
}

// refuse answers a request with an error. It does not wait for the request's body, which may
// never come.
func refuse(rw http.ResponseWriter, r *http.Request, why string, status int) {
	if r.ContentLength != 0 {
		rw.Header().Set("Connection", "close")
	}
	http.Error(rw, why, status)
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

// connect serves CONNECT.
func (w *httpProxy) connect(rw http.ResponseWriter, r *http.Request, c *httpClient, dialer Dialer) {
	// The server notices a closed connection only after reading what the client has sent.
	far, err := dialFor(r.Context(), c.Conn, func(ctx context.Context) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", r.Host) })
	if err != nil {
		w.fail(rw, r, err)
		return
	}
	stop := context.AfterFunc(r.Context(), func() { _ = far.Close() })
	defer stop()
	_, buffered, err := http.NewResponseController(rw).Hijack()
	if err != nil {
		_ = far.Close()
		return
	}
	defer func() { _ = c.Close() }()
	if _, err := c.Write([]byte("HTTP/1.1 200 Connection established\r\n\r\n")); err != nil {
		_ = far.Close()
		return
	}
	c.carry(far, buffered.Reader)
}

// forward serves a request in absolute form. Each has a connection of its own: one name may
// stand for different addresses to two clients.
func (w *httpProxy) forward(rw http.ResponseWriter, r *http.Request, dialer Dialer) {
	transport := &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true, DisableCompression: true}
	defer transport.CloseIdleConnections()
	p := httputil.ReverseProxy{
		Transport: transport, FlushInterval: -1,
		Rewrite: func(p *httputil.ProxyRequest) {
			// Keep what earlier proxies added.
			for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
				if v, ok := p.In.Header[name]; ok {
					p.Out.Header[name] = v
				}
			}
			p.Out.Header.Del("Proxy-Authorization")
			p.Out.Host = p.In.Host
		},
		ErrorHandler: w.fail,
		ErrorLog:     slog.NewLogLogger(w.s.cfg.Log.Handler(), slog.LevelDebug),
	}
	p.ServeHTTP(rw, r)
}

// fail answers a request that failed, with the reason (RFC 9209 §2).
func (w *httpProxy) fail(rw http.ResponseWriter, r *http.Request, err error) {
	w.s.cfg.Log.Debug("proxy could not connect", "to", r.Host, "error", err)
	f := failureOf(err)
	rw.Header().Set("Proxy-Status", "ovnd; error="+f.kind+"; details="+structured(err.Error()))
	http.Error(rw, "ovnd: "+err.Error(), f.status)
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
