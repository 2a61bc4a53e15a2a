package apiserver

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/api/types/build"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/apiserver/faults"
	"github.com/ovnd/ovnd/internal/cluster/volumecopy"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
)

// Config configures a [Server]. Optional fields may be nil.
type Config struct {
	Networks   NetworkBackend
	Swarm      SwarmBackend     // nil on a guest
	AsGuest    *GuestConfig     // nil on a member
	Containers ContainerBackend // optional
	Stored     StoredContainers // nil: clients cannot create containers
	System     SystemBackend
	Ovnd       OvndBackend
	Proxies    apicore.ProxyBackend     // optional
	Services   apicore.ServiceBackend   // optional
	Guests     GuestSource              // optional
	Images     ImageBackend             // optional
	Volumes    VolumeBackend            // optional
	Counters   CounterBackend           // optional
	Reconnect  apicore.ReconnectBackend // optional
	Capture    CaptureBackend           // optional
	Check      CheckBackend             // optional
	Backup     BackupBackend            // optional
	Flows      FlowBackend              // optional; needs Nodes
	Faults     FaultBackend             // optional; needs Nodes
	Moves      MoveBackend              // optional
	Leader     LeaderBackend            // optional
	Nodes      NodeDialer               // optional; nil on a guest
	Metrics    http.Handler             // optional; serves /metrics
	Events     *model.EventLog
	// VolumeClaims returns the volumes that services name, or why the node does not know them. It is optional.
	VolumeClaims func() (model.VolumeClaims, error)
	// CheckStack serves a [types.StackCheck] and a [types.Reservation]. It is optional.
	CheckStack stackChecker
	// VolumeAgent copies volumes for managers. It is optional.
	VolumeAgent *volumecopy.Agent
	// Builds builds images. It is optional.
	Builds buildServer
	// Policy returns the rules of services, for Check and Flows. It is optional.
	Policy policySource
	// DockerDriver serves the calls of a dockerd that uses the node as its network
	// driver. It is optional.
	DockerDriver http.Handler
	// ReadsOnly is called with each new connection, and must not block. Its result is called for each request, and
	// reports whether the client has mounted the socket read-only. It is optional.
	ReadsOnly func(net.Conn) func() bool
	Log       *slog.Logger // slog.Default if nil
}

// Server serves the API. Create one with [New].
type Server struct {
	log         *slog.Logger
	handler     http.Handler
	forManagers http.Handler
	readsOnly   func(net.Conn) func() bool
	execs       *execs
	endStreams  context.CancelFunc
	grace       time.Duration // for pending requests
}

// A buildServer serves the routes of builds.
type buildServer interface {
	// Routes returns the routes. The end of streams ends all builds.
	Routes(streams context.Context) []router.Route
	CacheUsage() ([]build.CacheRecord, error)
}

func buildRoutes(streams context.Context, b buildServer) []router.Route {
	if b == nil {
		return nil
	}
	return b.Routes(streams)
}

// A policySource returns the current rules of services.
type policySource interface{ policy.Source }

// New returns a server for the backends in cfg.
func New(cfg Config) (*Server, error) {
	hasSwarm := cfg.Swarm != nil || cfg.AsGuest != nil
	if cfg.Networks == nil || !hasSwarm || cfg.System == nil || cfg.Ovnd == nil || cfg.Events == nil {
		return nil, errors.New("api: Config needs Networks, Swarm, System, Ovnd and Events")
	}
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	streams, endStreams := context.WithCancel(context.Background())
	s := &Server{log: cfg.Log, readsOnly: cfg.ReadsOnly, execs: newExecs(streams), endStreams: endStreams, grace: apicore.Grace}
	version, routers := cfg.System.System().Version, allRoutes(streams, cfg, s.execs)
	full := dockerDriverCalls(cfg.DockerDriver, oldVersions(apicore.NewMux(cfg.Log, version, routers...)))
	limited := sync.OnceValue(func() http.Handler { return oldVersions(apicore.NewMux(cfg.Log, version, readOnlyRoutes(routers))) })
	s.handler = checkPeer(limitBody(byAccess(full, limited)))
	s.forManagers = limitBody(apicore.NewMux(cfg.Log, version, routes(channelRoutes(streams, cfg, s.execs))))
	return s, nil
}

// allRoutes returns the routes of the node's socket, in the order in which they are tried.
func allRoutes(streams context.Context, cfg Config, execs *execs) []router.Router {
	rm := newForwarder(streams, cfg)
	docker := cfg // for Docker's own routes
	if cfg.Containers != nil {
		docker.Containers = withoutTestCommand{cfg.Containers}
	}
	return []router.Router{
		routes(systemRoutes(docker, streams.Done())),
		routes(buildRoutes(streams, cfg.Builds)),
		routes(usageRoutes(docker)),
		routes(networkRoutes(docker)),
		swarmRoutes(cfg),
		routes(containerRoutes(docker, execs, rm)),
		routes(ovndRoutes(cfg)),
		routes(unlistedRoutes(streams, cfg.Ovnd)),
		routes(ipv6Routes(cfg.Ovnd)),
		routes(keysRoutes(cfg.Ovnd)),
		routes(apicore.ReconnectRoutes(cfg.Reconnect)),
		routes(counterRoutes(cfg.Counters, cfg.Metrics, rm)),
		routes(apicore.ProxyRoutes(streams, cfg.Proxies, upgradeConn)),
		routes(apicore.ServiceRoutes(streams, cfg.Services)),
		routes(guestRoutes(cfg.Guests)),
		routes(imageRoutes(docker)),
		routes(volumeRoutes(cfg, rm)),
		routes(swarmVolumeRoutes(cfg, rm)),
		routes(captureRoutes(streams, cfg.Capture, rm)),
		routes(checkRoutes(checkerConfig(cfg), rm.Client)),
		routes(backupRoutes(streams, cfg.Backup, rm)),
		routes(flowRoutes(cfg.Flows, cfg.Policy, rm.Client)),
		routes(faults.Routes(cfg.Faults, cfg.Containers, cfg.Networks, rm.Client)),
		routes(moveRoutes(streams, cfg.Moves)),
		routes(handOverRoutes(cfg.Leader)),
		routes(stackRoutes(cfg.CheckStack)),
		routes(missingRoutes()), // last: its patterns match everything
	}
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

// Run serves on ln, a listener of unix sockets, until ctx ends. Then it ends all streams,
// gives other requests two seconds, closes ln and returns nil. Call Run once.
func (s *Server) Run(ctx context.Context, ln net.Listener) error {
	defer s.execs.wait()
	others, _ := ln.(localsock.Admitter)
	connContext := func(ctx context.Context, c net.Conn) context.Context {
		return withAccess(withPeer(ctx, c, others), c, s.readsOnly)
	}
	return apicore.Server{Handler: s.handler, ConnContext: connContext, EndStreams: s.endStreams, Grace: s.grace, Log: s.log}.Run(ctx, ln)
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
