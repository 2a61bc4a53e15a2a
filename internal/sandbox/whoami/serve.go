package whoami

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

const (
	// maxStreams limits the TCP connections that are served at the same time; further
	// ones wait. A connection may stay silent for any time.
	maxStreams  = 16384
	maxDatagram = 65535 // bytes
	maxStatus   = 16    // bytes of a POST /health
	headerTime  = 10 * time.Second
	grace       = 5 * time.Second // for open requests at the end
	retryPause  = 20 * time.Millisecond
)

func (s *server) serveHTTP(ctx context.Context) error {
	var open atomic.Int64
	srv := &http.Server{Handler: s.handler(), ReadHeaderTimeout: headerTime, ConnState: func(_ net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			open.Add(1)
		case http.StateClosed, http.StateHijacked:
			open.Add(-1)
		case http.StateActive, http.StateIdle:
		}
	}}
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(s.web) }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), grace)
	defer cancel()
	for backlog(s.web) > 0 && end.Err() == nil {
		time.Sleep(retryPause)
	}
	// Shutdown would drop the requests of accepted clients that it has not read yet.
	srv.SetKeepAlivesEnabled(false)
	s.web.Close()
	<-ended //nolint:errcheck // the listener is closed
	for open.Load() > 0 && end.Err() == nil {
		time.Sleep(retryPause)
	}
	return srv.Close()
}

// backlog returns the number of connected clients that were not accepted yet. The
// kernel resets them when the listener closes.
func backlog(l net.Listener) (n int) {
	tcp, ok := l.(*net.TCPListener)
	if !ok {
		return 0
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return 0 // the listener is closed
	}
	_ = raw.Control(func(fd uintptr) {
		// For a listener, Unacked is the length of its queue (tcp_get_info in Linux).
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.SOL_TCP, unix.TCP_INFO); err == nil {
			n = int(info.Unacked)
		}
	})
	return n
}

// handler answers HTTP requests.
func (s *server) handler() http.Handler {
	var health atomic.Int64
	health.Store(http.StatusOK)
	mux := http.NewServeMux()
	mux.HandleFunc("GET /health", func(w http.ResponseWriter, _ *http.Request) {
		code := int(health.Load())
		w.WriteHeader(code)
		fmt.Fprintln(w, code, http.StatusText(code))
	})
	mux.HandleFunc("POST /health", func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxStatus))
		code, convErr := strconv.Atoi(strings.TrimSpace(string(body)))
		if err != nil || convErr != nil || code < 200 || code > 599 {
			http.Error(w, "want a status code from 200 to 599", http.StatusBadRequest)
			return
		}
		health.Store(int64(code))
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = w.Write(s.who.page(r))
	})
	return mux
}

// page returns the response for HTTP clients: a line for each property.
func (i identity) page(r *http.Request) []byte {
	var b bytes.Buffer
	line := func(key, value string) {
		if value != "" {
			fmt.Fprintf(&b, "%s: %s\n", key, value)
		}
	}
	line("host", i.host)
	line("task", i.task)
	line("slot", i.slot)
	line("service", i.service)
	line("node", i.node)
	if local, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		line("server", local.String())
	}
	line("client", r.RemoteAddr)
	line("request", r.Method+" "+r.RequestURI+" "+r.Proto)
	line("header Host", r.Host)
	for _, key := range slices.Sorted(maps.Keys(r.Header)) {
		for _, value := range r.Header[key] {
			line("header "+key, value)
		}
	}
	return b.Bytes()
}

// serveStream greets each TCP client with a line and then echoes its data.
func (s *server) serveStream(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { s.stream.Close() })
	defer stop()
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(maxStreams)
	for {
		conn, err := s.stream.Accept()
		if err != nil && ctx.Err() == nil && !errors.Is(err, net.ErrClosed) {
			time.Sleep(retryPause) // out of descriptors, most likely
			continue
		}
		if err != nil {
			return errors.Join(err, g.Wait())
		}
		g.Go(func() error {
			s.echo(gctx, conn)
			return nil
		})
	}
}

func (s *server) echo(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	if _, err := io.WriteString(conn, s.who.line(conn.LocalAddr(), conn.RemoteAddr())); err != nil {
		return
	}
	_, _ = io.Copy(conn, conn)
}

// serveDatagrams answers each UDP datagram with a line followed by the datagram,
// truncated if necessary.
func (s *server) serveDatagrams(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { _ = s.datagram.Close() })
	defer stop()
	in := make([]byte, maxDatagram)
	for {
		n, from, err := s.datagram.ReadFrom(in)
		if err != nil {
			return err
		}
		out := append([]byte(s.who.line(s.datagram.LocalAddr(), from)), in[:n]...)
		// 28 bytes of headers count towards an IPv4 packet's 65535.
		_, _ = s.datagram.WriteTo(out[:min(len(out), maxDatagram-28)], from)
	}
}
