package apiserver

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/api/types/build"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/model"
)

// Server serves the API. It holds the backends that members and guests share. Create one with [New].
type Server struct {
	system     SystemBackend
	networks   NetworkBackend
	containers ContainerStore
	images     ImageBackend
	volumes    VolumeBackend
	events     *model.EventLog
	log        *slog.Logger

	streams    context.Context
	endStreams context.CancelFunc
	execs      *execs
	grace      time.Duration // for pending requests
}

// New returns a server without routes. [Server.Run] and [Server.RunChannel] take the routes.
func New(
	system SystemBackend, networks NetworkBackend, containers ContainerStore, images ImageBackend, volumes VolumeBackend,
	events *model.EventLog, log *slog.Logger,
) *Server {
	s := &Server{system: system, networks: networks, containers: containers, images: images, volumes: volumes, events: events, log: log}
	s.streams, s.endStreams = context.WithCancel(context.Background())
	s.execs, s.grace = newExecs(s.streams), apicore.Grace
	return s
}

// Streams returns a context that ends when the server begins to stop. Requests without an end of their own end with it.
func (s *Server) Streams() context.Context { return s.streams }

// OtherNodes returns a member's client for the other nodes of its swarm.
func (s *Server) OtherNodes(swarm remote.Swarm, nodes remote.Dialer) *remote.Client {
	return &remote.Client{Streams: s.streams, Swarm: swarm, Nodes: nodes}
}

// NoOtherNodes returns a guest's client, which knows no other node.
func (s *Server) NoOtherNodes() *remote.Client { return &remote.Client{Streams: s.streams} }

// A BuildBackend builds images.
type BuildBackend interface {
	// Routes returns the routes of builds. The end of streams ends all builds.
	Routes(streams context.Context) []router.Route
	CacheUsage() ([]build.CacheRecord, error)
}

// DockerRoutes serves Docker's calls about the engine, builds, networks, containers and images.
func (s *Server) DockerRoutes(swarm SwarmState, builds BuildBackend, others *remote.Client) []router.Route {
	visible := withoutTestCommand{s.containers}
	containers := s.containerAPI(visible)
	containers.swarm, containers.remote = others.Swarm, &forwarder{others, s.containers}
	system := &systemAPI{Server: s, swarm: swarm, visible: visible}
	networks := &networkAPI{backend: s.networks, containers: containers, events: s.events, log: s.log}
	return slices.Concat(
		system.routes(),
		builds.Routes(s.streams),
		usageAPI{visible, s.images, s.volumes, builds}.routes(),
		networks.routes(),
		containers.storedRoutes(),
		containers.routes(),
		imageServer{s.images, visible, s.events}.routes(),
	)
}

// handler serves the routes of the node's socket. It tries them in order.
func (s *Server) handler(list []router.Route, dockerDriver http.Handler) http.Handler {
	list = slices.Concat(list, missingRoutes()) // last: their patterns match everything
	full := dockerDriverCalls(dockerDriver, oldVersions(s.mux(list)))
	limited := sync.OnceValue(func() http.Handler { return oldVersions(s.mux(readOnlyRoutes(list))) })
	return checkPeer(limitBody(byAccess(full, limited)))
}

func (s *Server) mux(list []router.Route) http.Handler {
	return apicore.NewMux(s.log, s.system.System().Version, list)
}

// oldVersions serves the versions 1.18 to 1.23 as 1.24. Clients such as skopeo of Debian
// 12 use them for images, where these versions do not differ.
func oldVersions(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		version, rest, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/v"), "/")
		if versions.LessThan(version, apicore.MinAPIVersion) && versions.GreaterThanOrEqualTo(version, "1.18") {
			r = r.Clone(r.Context())
			r.URL.Path, r.URL.RawPath = "/v"+apicore.MinAPIVersion+"/"+rest, ""
		}
		next.ServeHTTP(w, r)
	})
}

// dockerDriverCalls passes the calls of Docker's plugin protocol to driver. Their paths
// have no API version.
func dockerDriverCalls(driver, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/Plugin.") || strings.HasPrefix(r.URL.Path, "/NetworkDriver.") {
			driver.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// limitBody bounds the bodies of requests, except for uploads of images, files, volumes and build contexts.
func limitBody(next http.Handler) http.Handler {
	limited := http.MaxBytesHandler(next, apicore.MaxBody)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		putsArchive := r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, "/archive")
		hasSuffix := func(suffix string) bool { return strings.HasSuffix(r.URL.Path, suffix) }
		if hasSuffix("/images/load") || hasSuffix("/images/create") || apicore.FirstElement(r.URL.Path) == "build" || putsArchive || hasSuffix(restorePath) {
			next.ServeHTTP(w, r)
			return
		}
		limited.ServeHTTP(w, r)
	})
}

// A Listener accepts connections on unix sockets, and knows which of them come from tasks.
type Listener interface {
	net.Listener
	localsock.Admitter
	// ReadsOnly is called with each new connection, and must not block. Its result is called for each request, and
	// reports whether the client has mounted the socket read-only.
	ReadsOnly(net.Conn) func() bool
}

// Run serves routes on ln until ctx ends. Then it ends all streams, gives other requests two seconds, closes ln and
// returns nil. dockerDriver gets the calls of a dockerd that uses the node as its network driver. Call Run once.
func (s *Server) Run(ctx context.Context, ln Listener, routes []router.Route, dockerDriver http.Handler) error {
	defer s.execs.wait()
	return s.serve(ctx, ln, s.handler(routes, dockerDriver), func(ctx context.Context, c net.Conn) context.Context {
		return withAccess(withPeer(ctx, c, ln), ln.ReadsOnly(c))
	})
}

func (s *Server) serve(ctx context.Context, ln net.Listener, h http.Handler, onConn func(context.Context, net.Conn) context.Context) error {
	return apicore.Server{Handler: h, ConnContext: onConn, EndStreams: s.endStreams, Grace: s.grace, Log: s.log}.Run(ctx, ln)
}

// sendFiles sends an archive that write writes.
func sendFiles(w http.ResponseWriter, contentType string, write func(io.Writer) error) error {
	w.Header().Set("Content-Type", contentType)
	out := &countingWriter{w: w}
	err := write(out)
	if err != nil && out.written > 0 {
		return apicore.IncompleteError{Err: err}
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
