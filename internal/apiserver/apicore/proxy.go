package apicore

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"regexp"
	"sync"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/localsock"
)

// MaxProxyNetworks bounds the networks of one proxy.
const MaxProxyNetworks = 64

var nameRE = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]*$`)

// ValidName applies Docker's rule for container names, except that one character is enough.
func ValidName(name string) bool { return len(name) <= 128 && nameRE.MatchString(name) }

// A ProxyBackend connects programs that have no interface on a network. Sessions last
// until they are closed.
type ProxyBackend interface {
	OpenProxy(ctx context.Context, req types.ProxyRequest) (types.ProxySession, ProxySession, error)
	OpenForward(ctx context.Context, req types.ForwardRequest) (types.ProxySession, ProxySession, error)
	OpenExpose(ctx context.Context, req types.ExposeRequest) (types.ProxySession, ProxySession, error)
	// Connect returns when the connection is established.
	Connect(ctx context.Context, req types.ConnectRequest) (ProxyStream, error)
	ProxyEnv() (types.ProxyEnv, error)
	// OpenOwn opens the proxy of `up --proxy`.
	OpenOwn(addr string, networks []string) (serve func(context.Context), err error)
}

// A ProxySession is a proxy, forward or expose that a ProxyBackend has opened.
type ProxySession interface {
	// Notices returns messages for the client. The channel may be nil.
	Notices() <-chan string
	// Done is closed when the session ends by itself. Err then returns the reason.
	Done() <-chan struct{}
	Err() error
	// Close ends the session. The caller calls it once, also after Done.
	Close()
}

// A ProxyStream copies between a connection on the network and near until either ends,
// and closes near. The caller must call it once.
type ProxyStream func(near net.Conn)

// proxyAPI serves the calls of `ovnd proxy`, `forward` and `expose`.
type proxyAPI struct {
	backend ProxyBackend
	stop    context.Context // ends with the server
	upgrade Upgrader

	starting sync.Mutex // held by startOwn
}

// An Upgrader takes over a request's connection and sends status 101. After an error the handler can
// still respond.
type Upgrader func(ctx context.Context, w http.ResponseWriter, r *http.Request) (net.Conn, error)

// ProxyRoutes serves the calls of backend. Sessions and streams end with stop.
func ProxyRoutes(stop context.Context, backend ProxyBackend, upgrade Upgrader) []router.Route {
	a := &proxyAPI{backend: backend, stop: stop, upgrade: upgrade}
	return []router.Route{
		router.NewPostRoute("/ovnd/proxy", Session(stop, checkProxy, backend.OpenProxy)),
		router.NewPostRoute("/ovnd/forward", Session(stop, checkForward, backend.OpenForward)),
		router.NewPostRoute("/ovnd/expose", Session(stop, checkExpose, backend.OpenExpose)),
		router.NewPostRoute("/ovnd/connect", a.connect),
		router.NewGetRoute("/ovnd/env", a.env),
		router.NewPostRoute("/ovnd/env", a.startOwn),
	}
}

// Session serves a call that opens a session. The session ends with the request.
func Session[R, A any](stop context.Context, check func(R) error, open func(context.Context, R) (A, ProxySession, error)) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var req R
		if err := httputils.ReadJSON(r, &req); err != nil {
			return err
		}
		if err := check(req); err != nil {
			return err
		}
		answer, s, err := open(ctx, req)
		if err != nil {
			return err
		}
		defer s.Close()
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusOK)
		out := json.NewEncoder(w)
		if out.Encode(answer) != nil || http.NewResponseController(w).Flush() != nil {
			return nil // the client has disconnected
		}
		follow(ctx, stop, s, func(e types.ProxyEvent) {
			_ = out.Encode(e) // it fails if the client has disconnected
			_ = http.NewResponseController(w).Flush()
		})
		return nil
	}
}

// follow sends a session's events until the session or its request has ended.
func follow(ctx, stop context.Context, s ProxySession, tell func(types.ProxyEvent)) {
	tellQueued := func() {
		for range len(s.Notices()) {
			tell(types.ProxyEvent{Notice: <-s.Notices()})
		}
	}
	for {
		select {
		case <-ctx.Done():
			tellQueued() // a client that has only half-closed still reads
			return
		case text := <-s.Notices():
			tell(types.ProxyEvent{Notice: text})
		case <-stop.Done():
			tellQueued()
			tell(types.ProxyEvent{Error: "the node is stopping"})
			return
		case <-s.Done():
			tellQueued()
			tell(types.ProxyEvent{Error: s.Err().Error()})
			return
		}
	}
}

// connect opens a connection on a network and copies data between it and the client.
func (a *proxyAPI) connect(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	var req types.ConnectRequest
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	if err := checkNetworks(req.Networks); err != nil {
		return err
	}
	if err := checkTarget(req.Target); err != nil {
		return err
	}
	carry, err := a.backend.Connect(withWarnings(ctx, w.Header()), req)
	if err != nil {
		return err
	}
	if req.Chunked {
		w.Header().Set(localsock.ChunkedHeader, "1")
	}
	conn, err := a.upgrade(ctx, w, r)
	if err != nil {
		_, closed := net.Pipe()
		_ = closed.Close()
		carry(closed) // it resets the connection at once
		return err
	}
	if req.Chunked {
		conn = localsock.NewChunked(conn, conn)
	}
	stop := context.AfterFunc(a.stop, func() { _ = conn.Close() })
	defer stop()
	carry(conn)
	return nil
}

func (a *proxyAPI) env(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
	env, err := a.backend.ProxyEnv()
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusOK, env)
}

// startOwn starts the proxy of `up --proxy`, which lasts as long as the server, and answers as env does.
func (a *proxyAPI) startOwn(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	var req types.ProxyRequest
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	if err := checkProxy(req); err != nil {
		return err
	}
	if req.AllUsers {
		return Invalid("the node's own proxy does not accept all users: POST /ovnd/proxy opens one that does")
	}
	a.starting.Lock()
	defer a.starting.Unlock()
	if env, err := a.backend.ProxyEnv(); err == nil {
		return cerrdefs.ErrConflict.WithMessage("this node has a proxy on " + env.Listen)
	}
	serve, err := a.backend.OpenOwn(req.Listen, req.Networks)
	if err != nil {
		return err
	}
	go serve(a.stop)
	return a.env(ctx, w, r, vars)
}

func checkProxy(req types.ProxyRequest) error {
	if req.Listen == "" {
		return Invalid("no address to listen on")
	}
	return checkNetworks(req.Networks)
}

func checkForward(req types.ForwardRequest) error {
	if req.Listen == "" {
		return Invalid("no address to listen on")
	}
	if err := checkTarget(req.Target); err != nil {
		return err
	}
	return checkNetworks(req.Networks)
}

func checkExpose(req types.ExposeRequest) error {
	if err := checkName(req.Name); err != nil {
		return err
	}
	return checkNetworks(req.Networks)
}

func checkName(name string) error {
	if !ValidName(name) {
		return Invalid("invalid name (%s): use 1 to 128 characters from [a-zA-Z0-9_.-], starting with a letter or digit", name)
	}
	return nil
}

func checkTarget(target string) error {
	host, port, err := net.SplitHostPort(target)
	if err != nil || host == "" || port == "" {
		return Invalid("invalid target (%s): want NAME:PORT", target)
	}
	return nil
}

func checkNetworks(networks []string) error {
	if len(networks) > MaxProxyNetworks {
		return Invalid("%d networks given: a proxy can use at most %d", len(networks), MaxProxyNetworks)
	}
	seen := make(map[string]bool)
	for _, n := range networks {
		if n == "" {
			return Invalid("invalid network: name is empty")
		}
		if seen[n] {
			return Invalid("network %s is given twice", n)
		}
		seen[n] = true
	}
	return nil
}
