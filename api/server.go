package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/common"
	"github.com/moby/moby/v2/daemon/server/httpstatus"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"
	swarmrouter "github.com/moby/moby/v2/daemon/server/router/swarm"
)

const (
	// APIVersion is the Docker Engine API version of the moby release in go.mod.
	APIVersion = "1.56"
	// MinAPIVersion is the oldest supported version. Docker 1.12 introduced it together
	// with swarms, and clients that do not negotiate a version use it.
	MinAPIVersion = "1.24"

	// maxBody bounds a request's body, in bytes. The largest useful body is that of a
	// config: 1,000 KiB in base64.
	maxBody = 4 << 20
	// maxHeader bounds a request's line and headers, in bytes. The request line
	// contains the filters.
	maxHeader = 256 << 10
	// headerTimeout is how long a client may take to send its headers.
	headerTimeout = 10 * time.Second
	// grace is how long pending requests may take after the node has begun to stop.
	grace = 2 * time.Second
)

// Config configures a [Server]. Optional fields may be nil.
type Config struct {
	Networks   NetworkBackend
	Swarm      SwarmBackend
	Containers ContainerBackend // optional
	Stored     StoredContainers // nil: clients cannot create containers
	System     SystemBackend
	Ovnd       OvndBackend
	Proxies    ProxyBackend     // optional
	Images     ImageBackend     // optional
	Volumes    VolumeBackend    // optional
	Counters   CounterBackend   // optional
	Reconnect  ReconnectBackend // optional
	Capture    CaptureBackend   // optional
	Backup     BackupBackend    // optional
	Metrics    http.Handler     // optional; serves /metrics
	Events     *EventLog
	// DockerDriver serves the calls of a dockerd that uses the node as its network
	// driver. It is optional.
	DockerDriver http.Handler
	Log          *slog.Logger // slog.Default if nil
}

// Server serves the API. Create one with [New].
type Server struct {
	log        *slog.Logger
	handler    http.Handler
	execs      *execs
	endStreams context.CancelFunc
	grace      time.Duration // for pending requests
}

// New returns a server for the backends in cfg.
func New(cfg Config) (*Server, error) {
	if cfg.Networks == nil || cfg.Swarm == nil || cfg.System == nil || cfg.Ovnd == nil || cfg.Events == nil {
		return nil, errors.New("api: Config needs Networks, Swarm, System, Ovnd and Events")
	}
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	streams, endStreams := context.WithCancel(context.Background())
	s := &Server{log: cfg.Log, execs: newExecs(streams), endStreams: endStreams, grace: grace}
	mux := newMux(cfg.Log, cfg.System.System().Version,
		routes(systemRoutes(cfg, streams.Done())),
		routes(usageRoutes(cfg)),
		routes(networkRoutes(cfg)),
		swarmrouter.NewRouter(cfg.Swarm),
		routes(containerRoutes(cfg, s.execs)),
		routes(ovndRoutes(cfg)),
		routes(reconnectRoutes(cfg.Reconnect)),
		routes(counterRoutes(cfg.Counters, cfg.Metrics)),
		routes(proxyRoutes(streams, cfg.Proxies)),
		routes(imageRoutes(cfg)),
		routes(volumeRoutes(cfg.Volumes, cfg.Events)),
		routes(captureRoutes(streams, cfg.Capture)),
		routes(backupRoutes(streams, cfg.Backup)),
		routes(missingRoutes()), // last: its patterns match everything
	)
	s.handler = checkPeer(limitBody(dockerDriverCalls(cfg.DockerDriver, oldVersions(mux))))
	return s, nil
}

// oldVersions serves the versions 1.18 to 1.23 as 1.24. Clients such as skopeo of Debian
// 12 use them for images, where these versions do not differ.
func oldVersions(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		version, rest, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/v"), "/")
		if olderThan(version, MinAPIVersion) && !olderThan(version, "1.18") {
			r = r.Clone(r.Context())
			r.URL.Path, r.URL.RawPath = "/v"+MinAPIVersion+"/"+rest, ""
		}
		next.ServeHTTP(w, r)
	})
}

// dockerDriverCalls passes the calls of Docker's plugin protocol to driver. Their paths
// have no API version.
func dockerDriverCalls(driver, next http.Handler) http.Handler {
	if driver == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/Plugin.") || strings.HasPrefix(r.URL.Path, "/NetworkDriver.") {
			driver.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// limitBody bounds the bodies of requests, except for uploads of images and files.
func limitBody(next http.Handler) http.Handler {
	limited := http.MaxBytesHandler(next, maxBody)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/images/load") || strings.HasSuffix(r.URL.Path, "/images/create") || r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, "/archive") {
			next.ServeHTTP(w, r)
			return
		}
		limited.ServeHTTP(w, r)
	})
}

// Run serves on ln, a listener of unix sockets, until ctx ends. Then it ends all streams,
// gives other requests two seconds, closes ln and returns nil. Call Run once.
func (s *Server) Run(ctx context.Context, ln net.Listener) error {
	base, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	srv := &http.Server{
		Handler:           s.handler,
		ReadHeaderTimeout: headerTimeout,
		MaxHeaderBytes:    maxHeader,
		BaseContext:       func(net.Listener) context.Context { return base },
		ConnContext:       withPeer,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelWarn),
	}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(ln) }()
	select {
	case err := <-served:
		s.endStreams()
		s.execs.wait()
		return fmt.Errorf("api: %w", err)
	case <-ctx.Done():
	}
	s.endStreams()
	wait, stopWaiting := context.WithTimeout(base, s.grace)
	defer stopWaiting()
	if err := srv.Shutdown(wait); err != nil {
		s.log.Warn("aborting unfinished api requests", "after", s.grace)
		cancel()
		_ = srv.Close() // the listener is closed already
	}
	<-served
	s.execs.wait()
	return nil
}

// routes is a moby router with a fixed list of routes.
type routes []router.Route

func (r routes) Routes() []router.Route { return r }

// answerError sends the error of a route. "Not implemented" and "not a manager" are
// ordinary responses: only status 500 is logged as a failure.
func answerError(log *slog.Logger, w http.ResponseWriter, r *http.Request, err error) {
	if r.Context().Err() != nil {
		log.Debug("api client disconnected", "method", r.Method, "path", r.URL.Path, "error", err)
		return
	}
	if _, ok := errors.AsType[incompleteError](err); ok {
		log.Error("api response is incomplete", "method", r.Method, "path", r.URL.Path, "error", err)
		panic(http.ErrAbortHandler) // closes the connection, so that the client notices
	}
	status := errorStatus(err)
	if status == http.StatusInternalServerError {
		log.Error("api request failed", "method", r.Method, "path", r.URL.Path, "error", err)
	}
	writeError(w, status, err.Error())
}

// An incompleteError is an error after the body of the response has begun.
type incompleteError struct{ error }

// sendFiles sends an archive that write writes.
func sendFiles(w http.ResponseWriter, contentType string, write func(io.Writer) error) error {
	w.Header().Set("Content-Type", contentType)
	out := &countingWriter{w: w}
	err := write(out)
	if err != nil && out.written > 0 {
		return incompleteError{err}
	}
	return err
}

type countingWriter struct {
	w       io.Writer
	written int64
}

func (c *countingWriter) Write(b []byte) (int, error) {
	n, err := c.w.Write(b)
	c.written += int64(n)
	return n, err
}

// errorStatus returns the HTTP status for an error. It adds two classes to moby's
// mapping, which knows them as gRPC codes only.
func errorStatus(err error) int {
	switch {
	case cerrdefs.IsAlreadyExists(err):
		return http.StatusConflict
	case cerrdefs.IsFailedPrecondition(err):
		return http.StatusBadRequest
	}
	return httpstatus.FromError(err)
}

// writeError writes an error response in Docker's format.
func writeError(w http.ResponseWriter, status int, message string) {
	_ = httputils.WriteJSON(w, status, &common.ErrorResponse{Message: message}) // it fails if the client has disconnected
}
