// Package apicore has the portable part of the API: the HTTP server, the form of errors, and the routes
// that a node shares with the guests' daemon of macOS and Windows.
package apicore

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"
)

const (
	// MaxBody bounds a request's body, in bytes. The largest useful body is that of a
	// config: 1,000 KiB in base64.
	MaxBody = 4 << 20
	// Grace is how long pending requests may take after the node has begun to stop.
	Grace = 2 * time.Second

	// maxHeader bounds a request's line and headers, in bytes. The request line
	// contains the filters.
	maxHeader = 256 << 10
	// headerTimeout is how long a client may take to send its headers.
	headerTimeout = 10 * time.Second
)

// A Server serves a handler on a node's or guest's socket.
type Server struct {
	Handler     http.Handler
	ConnContext func(context.Context, net.Conn) context.Context // optional
	EndStreams  func()                                          // ends the requests that would go on for ever
	Grace       time.Duration                                   // for the other requests
	Log         *slog.Logger
}

// Run serves on ln until ctx ends. Then it ends all streams, waits for other requests, closes ln and
// returns nil.
func (s Server) Run(ctx context.Context, ln net.Listener) error {
	base, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	srv := &http.Server{
		Handler:           s.Handler,
		ReadHeaderTimeout: headerTimeout,
		MaxHeaderBytes:    maxHeader,
		BaseContext:       func(net.Listener) context.Context { return base },
		ConnContext:       s.ConnContext,
		ErrorLog:          slog.NewLogLogger(s.Log.Handler(), slog.LevelWarn),
	}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(ln) }()
	select {
	case err := <-served:
		s.EndStreams()
		return fmt.Errorf("api: %w", err)
	case <-ctx.Done():
	}
	s.EndStreams()
	wait, stopWaiting := context.WithTimeout(base, s.Grace)
	defer stopWaiting()
	if err := srv.Shutdown(wait); err != nil {
		s.Log.Warn("aborting unfinished api requests", "after", s.Grace)
		cancel()
		_ = srv.Close() // the listener is closed already
	}
	<-served //nolint:errcheck // it is http.ErrServerClosed
	return nil
}
