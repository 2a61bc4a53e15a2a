// Package server serves builds to Docker's clients, in their three protocols:
//
//	POST /build              the context is a tar archive, and the progress is text: docker-py, Testcontainers, the CLI without buildx
//	POST /build?version=2    the context comes by a session: the CLI of Docker 18.09 to 20.10
//	POST /grpc               BuildKit's own API, with a session: buildx, Compose, ovnd build
//
// A session, POST /session, is a connection on which the client serves its files, secrets and credentials.
package server

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	control "github.com/moby/buildkit/api/services/control"
	gatewaypb "github.com/moby/buildkit/frontend/gateway/pb"
	"github.com/moby/buildkit/session"
	"github.com/moby/buildkit/session/auth"
	"github.com/moby/buildkit/util/grpcerrors"
	"github.com/moby/moby/v2/daemon/server/router"
	"github.com/moby/moby/v2/errdefs"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/build"
)

const (
	// clientTimeout limits the wait for a client's session, and for the other calls of its build.
	clientTimeout = 30 * time.Second
	// maxMessage limits a gRPC message, in bytes, as BuildKit does.
	maxMessage = 16 << 20
)

// A Server serves the routes of builds.
type Server struct {
	builder  *build.Builder
	sessions *session.Manager
	grpc     func() *grpc.Server

	mu        sync.Mutex
	exchanges map[string]*exchange // by the client's ID of its build
}

// New returns a server for a builder.
func New(b *build.Builder) *Server {
	sessions, _ := session.NewManager() // it never fails
	s := &Server{builder: b, sessions: sessions, exchanges: make(map[string]*exchange)}
	s.grpc = sync.OnceValue(func() *grpc.Server {
		g := grpc.NewServer(
			grpc.UnaryInterceptor(grpcerrors.UnaryServerInterceptor), grpc.StreamInterceptor(grpcerrors.StreamServerInterceptor),
			grpc.MaxRecvMsgSize(maxMessage),
		)
		control.RegisterControlServer(g, controlService{server: s})
		gatewaypb.RegisterLLBBridgeServer(g, bridgeService{server: s})
		return g
	})
	return s
}

// Routes returns the routes. The end of streams ends all builds.
func (s *Server) Routes(streams context.Context) []router.Route {
	route := func(path string, serve func(context.Context, http.ResponseWriter, *http.Request) error) router.Route {
		return router.NewPostRoute(path, func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			defer context.AfterFunc(streams, cancel)()
			return serve(ctx, w, r)
		})
	}
	return []router.Route{
		route("/build", s.postBuild), route("/build/prune", s.postPrune), route("/build/cancel", s.postCancel),
		route("/session", s.postSession), route("/grpc", s.postGRPC),
	}
}

// upgrade takes over a connection for HTTP/2, until ctx ends.
func upgrade(ctx context.Context, w http.ResponseWriter, r *http.Request) (net.Conn, error) {
	if protocol := r.Header.Get("Upgrade"); protocol != "h2c" {
		return nil, errdefs.InvalidParameter(fmt.Errorf("%s needs the header Upgrade: h2c, not %q", r.URL.Path, protocol))
	}
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n") // the next write fails too
	return apicore.WithBuffered(conn, buffered.Reader), nil
}

func (s *Server) postSession(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, err := upgrade(ctx, w, r)
	if err == nil {
		_ = s.sessions.HandleConn(ctx, watchedConn{conn, cancel}, r.Header) // the build reports a missing session
	}
	return err
}

func (s *Server) postGRPC(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, err := upgrade(ctx, w, r)
	if err != nil {
		return err
	}
	_ = s.grpc().Serve(&singleListener{conn: watchedConn{conn, cancel}}) // it returns at once, and goes on serving conn
	<-ctx.Done()
	return nil
}

// A singleListener accepts one connection that exists already.
type singleListener struct {
	conn     net.Conn
	accepted bool
}

func (l *singleListener) Accept() (net.Conn, error) {
	if l.accepted {
		return nil, net.ErrClosed
	}
	l.accepted = true
	return l.conn, nil
}

func (l *singleListener) Close() error   { return nil }
func (l *singleListener) Addr() net.Addr { return l.conn.LocalAddr() }

// A watchedConn reports that gRPC has closed it. Otherwise a session would end when its health checks fail, and log each.
type watchedConn struct {
	net.Conn
	closed func()
}

func (c watchedConn) Close() error {
	c.closed()
	return c.Conn.Close()
}

// withSession returns a client that has a session.
func (s *Server) withSession(own string, report func(*control.StatusResponse)) build.Client {
	c := build.Client{Report: report}
	c.Session = func(ctx context.Context, id string) (session.Caller, error) {
		ctx, cancel := context.WithTimeout(ctx, clientTimeout)
		defer cancel()
		if id == "" {
			id = own
		}
		return s.sessions.Get(ctx, id, false)
	}
	c.Auth = func(ctx context.Context, registry string) *authn.AuthConfig {
		caller, err := c.Session(ctx, "")
		if err != nil {
			return nil
		}
		res, err := auth.NewAuthClient(caller.Conn()).Credentials(caller.Context(ctx), &auth.CredentialsRequest{Host: registry})
		switch {
		case err != nil || res.Secret == "": // the node has its user's
			return nil
		case res.Username == "":
			return &authn.AuthConfig{IdentityToken: res.Secret}
		}
		return &authn.AuthConfig{Username: res.Username, Password: res.Secret}
	}
	return c
}
