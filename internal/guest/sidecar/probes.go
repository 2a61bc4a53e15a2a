package sidecar

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

const (
	// requestTimeout limits a client's request, and the node's answer to it.
	requestTimeout = 10 * time.Second
	// maxHeaderBytes limits a request's header.
	maxHeaderBytes = 16 << 10
	// maxScrapes limits the requests for metrics that the node works on at once. Others wait.
	maxScrapes = 2
)

var (
	errStarting = errors.New("starting")
	errSilent   = errors.New("the node does not answer on its socket")
)

// Probes serves /startupz, /livez, /readyz and /metrics for the node or guest of this process. It asks the node through
// the API's socket, so a node that hangs fails its probes. All methods are safe for concurrent use.
type Probes struct {
	socket string
	life   *Life
	api    *ovnd.Client
	asking singleflight.Group
	server http.Server

	running atomic.Bool // the socket is open
}

// ServeProbes listens on addr until Close. socket is the path of the API's socket, and life is the node's [Options.Life].
func ServeProbes(addr, socket string, life *Life, log *slog.Logger) (*Probes, error) {
	ln, err := net.Listen(localsock.Family("tcp", addr), addr)
	if err != nil {
		return nil, fmt.Errorf("--probes: %w: choose another address or port", err)
	}
	p := &Probes{socket: socket, life: life}
	p.api = ovnd.NewWithDialer(p.dial)
	metrics := p.metrics()
	if serving.AddrPort(ln.Addr()).Addr().IsLoopback() {
		metrics = serving.CheckHost(metrics)
	}
	mux := http.NewServeMux()
	mux.Handle("GET /startupz", answer(p.startup))
	mux.Handle("GET /livez", answer(p.liveness))
	mux.Handle("GET /readyz", answer(p.readiness))
	mux.Handle("GET /metrics", metrics)
	p.server = http.Server{
		Handler: mux, ReadTimeout: requestTimeout, WriteTimeout: 2 * requestTimeout, MaxHeaderBytes: maxHeaderBytes,
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
	go func() {
		if err := p.server.Serve(serving.Admitting(ln, budget.Metrics)); !errors.Is(err, http.ErrServerClosed) {
			log.Error("the probes are no longer served", "address", addr, "error", err)
		}
	}()
	return p, nil
}

// SetRunning says that the node has opened its socket. Until then it counts as alive, and not ready.
func (p *Probes) SetRunning() { p.running.Store(true) }

// Close closes the port and its connections.
func (p *Probes) Close() {
	_ = p.server.Close() // a request that is cut off loses nothing
	p.api.Close()
}

func (p *Probes) dial(ctx context.Context) (net.Conn, error) { return localsock.Dial(ctx, p.socket) }

func answer(probe func() error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if err := probe(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ok")
	})
}

// status asks the node. Simultaneous probes share one request.
func (p *Probes) status() (*types.Status, error) {
	if !p.running.Load() {
		return nil, errStarting
	}
	s, err, _ := p.asking.Do("", func() (any, error) {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		defer cancel()
		s, err := p.api.Status(ctx)
		return &s, err
	})
	if err != nil {
		return nil, errSilent
	}
	return s.(*types.Status), nil
}

// verdict returns one of the reasons in the node's [types.Health].
func (p *Probes) verdict(reasonOf func(*types.Health) string) error {
	s, err := p.status()
	if err != nil {
		return err
	}
	if reason := reasonOf(s.Health); reason != "" {
		return errors.New(reason)
	}
	return nil
}

// The probes ask the node only if they have to, because its socket is closed before it has started, and late in its shutdown.

func (p *Probes) startup() error {
	if p.life.started.Load() {
		return nil
	}
	return p.verdict(func(h *types.Health) string { return h.NotStarted })
}

func (p *Probes) liveness() error {
	if p.life.stopping.Load() || !p.running.Load() {
		return nil
	}
	return p.verdict(func(h *types.Health) string { return h.NotLive })
}

func (p *Probes) readiness() error {
	if p.life.stopping.Load() {
		return errStopping
	}
	return p.verdict(func(h *types.Health) string { return h.NotReady })
}

// metrics passes requests on to the API's /metrics, and to no other path.
func (p *Probes) metrics() http.Handler {
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL = &url.URL{Scheme: "http", Host: "ovnd", Path: "/metrics"}
			r.Out.Host = ""
			r.Out.Header = http.Header{"Accept": r.In.Header["Accept"]}
		},
		Transport: &http.Transport{
			DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return p.dial(ctx) },
			DisableKeepAlives: true, DisableCompression: true, MaxConnsPerHost: maxScrapes, ResponseHeaderTimeout: requestTimeout,
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) {
			http.Error(w, errSilent.Error(), http.StatusServiceUnavailable)
		},
	}
}
