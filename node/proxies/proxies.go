package proxies

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/netstack/proxy"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/jsonfile"
	"github.com/ovnd/ovnd/node/internal/randomid"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/node/overlay"
)

const (
	// proxyTimeout is how long a proxy may take to stop.
	proxyTimeout = 5 * time.Second
	// proxyRetryInterval is the time between two attempts to attach the proxy of
	// `up --proxy` to a network that does not exist yet.
	proxyRetryInterval = 2 * time.Second
	// proxyIdleInterval is the time between two checks of the node's own proxy. The
	// proxy is idle if it had no connection during two intervals.
	proxyIdleInterval = 5 * time.Second
	// maxNotices is the number of messages about reset connections that are buffered
	// for the client of a forward.
	maxNotices = 16
	// proxyUser is the user name for the node's own user.
	proxyUser = "ovnd"
)

// Proxies holds the proxies, forwards and exposed ports that this node offers to
// its user's programs outside of sandboxes. It implements api.ProxyBackend.
type Proxies struct {
	log       *slog.Logger
	endpoints *nodeEndpoints
	file      string // of savedProxy
	savedProxy
	// TaskHosts returns the endpoints of the task without TUN that has this user name, or nil.
	// Set it before the first connection.
	TaskHosts func(user string) HostsFunc

	mu       sync.Mutex
	sessions map[*proxySession]bool
	own      *proxySession        // of `up --proxy`; nil: none
	tasks    *subsystem.Subsystem // proxy for tasks without TUN; nil: not started
}

// savedProxy is saved for the next run, because running programs continue to use it.
type savedProxy struct {
	Secret   string // passwords are derived from it
	TaskPort uint16 // of the proxy for tasks without TUN; 0: none yet
}

// Open loads the secret of the last run, so that passwords stay valid.
func Open(cfg *config.Config, o *overlay.Overlay, stateDir string) (*Proxies, error) {
	p := &Proxies{
		log: cfg.Log, endpoints: newNodeEndpoints(cfg.Log, o, cfg.Hostname),
		file: filepath.Join(stateDir, "proxy.json"), sessions: make(map[*proxySession]bool),
	}
	if err := jsonfile.Load(p.file, &p.savedProxy); err != nil || p.Secret == "" {
		p.savedProxy = savedProxy{Secret: randomid.New()}
		return p, jsonfile.Save(p.file, p.savedProxy)
	}
	return p, nil
}

// Join allows connections to the networks of a swarm.
func (p *Proxies) Join(m *overlay.Membership) { p.endpoints.join(m) }

// Leave closes the node's endpoints and the proxy for tasks, which must have ended.
func (p *Proxies) Leave() {
	p.endpoints.leave()
	p.closeTasks()
}

// Owns reports whether an endpoint of the node has this attachment.
func (p *Proxies) Owns(taskID string) bool { return p.endpoints.owner(taskID) != nil }

// Lost closes the endpoint that had this attachment, because the swarm may give the address
// to another one now. It reports whether there was such an endpoint.
func (p *Proxies) Lost(taskID string) bool {
	ep := p.endpoints.owner(taskID)
	if ep == nil {
		return false
	}
	p.log.Warn("closing an endpoint of this node: the swarm took its address away", "endpoint", ep.name, "network", ep.att.Network.Name)
	p.endpoints.close(ep)
	return true
}

// TasksAt returns the address of the proxy for tasks without TUN. The first call
// starts it.
func (p *Proxies) TasksAt() (netip.AddrPort, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	loopback := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	if p.tasks != nil {
		return netip.AddrPortFrom(loopback, p.TaskPort), nil
	}
	if p.TaskPort == 0 {
		port, err := FreeLocalPort(nil)
		if err != nil {
			return netip.AddrPort{}, err
		}
		p.TaskPort = port
		if err := jsonfile.Save(p.file, p.savedProxy); err != nil {
			return netip.AddrPort{}, err
		}
	}
	at := netip.AddrPortFrom(loopback, p.TaskPort)
	ln, err := netstack.ListenTCP("tcp4", at)
	if err != nil {
		return at, fmt.Errorf("proxy of tasks: %w: running tasks use this port, which is saved in %s", err, p.file)
	}
	server := proxy.New(proxy.Config{Authenticate: p.authenticate(nil), Log: p.log})
	p.tasks = subsystem.Start(context.Background(), "proxy of tasks", func(ctx context.Context) error { return server.Serve(ctx, ln) })
	return at, nil
}

// closeTasks stops the proxy for tasks without TUN, once all have ended.
func (p *Proxies) closeTasks() {
	p.mu.Lock()
	server := p.tasks
	p.tasks = nil
	p.mu.Unlock()
	if server == nil {
		return
	}
	if err := server.Stop(proxyTimeout); err != nil {
		p.log.Warn("cannot stop the proxy of tasks", "error", err)
	}
}

// password returns the password of a proxy user.
func (p *Proxies) password(user string) string {
	mac := hmac.New(sha256.New, []byte(p.Secret))
	mac.Write([]byte("ovnd proxy v1 " + user))
	return hex.EncodeToString(mac.Sum(nil)[:16])
}

// authenticate returns a function that maps credentials to the networks that the
// user may reach, or to nil. own is for the node's own user.
func (p *Proxies) authenticate(own proxy.Dialer) func(user, password string) proxy.Dialer {
	return func(user, password string) proxy.Dialer {
		if subtle.ConstantTimeCompare([]byte(password), []byte(p.password(user))) != 1 {
			return nil
		}
		if user == proxyUser {
			return own
		}
		if hosts := p.TaskHosts(user); hosts != nil {
			return &overlayDialer{endpoints: p.endpoints, hosts: hosts}
		}
		return nil
	}
}

// Env returns the environment variables that make programs use the proxy at
// addr.
func (p *Proxies) Env(addr netip.AddrPort, user string) []string {
	if addr.Addr().IsUnspecified() {
		loopback := netip.AddrFrom4([4]byte{127, 0, 0, 1})
		if addr.Addr().Is6() {
			loopback = netip.IPv6Loopback()
		}
		addr = netip.AddrPortFrom(loopback, addr.Port())
	}
	server := user + ":" + p.password(user) + "@" + addr.String()
	// Programs differ in which case they read.
	return []string{
		"ALL_PROXY=socks5h://" + server, "all_proxy=socks5h://" + server,
		"HTTP_PROXY=http://" + server, "http_proxy=http://" + server,
		"HTTPS_PROXY=http://" + server, "https_proxy=http://" + server,
		"NO_PROXY=localhost,127.0.0.1,::1", "no_proxy=localhost,127.0.0.1,::1",
	}
}

// A proxySession is one proxy, forward or exposed port. It implements
// api.ProxySession.
type proxySession struct {
	p        *Proxies
	state    types.ProxyState
	env      []string
	networks func() []string      // reached now; nil: those of state
	active   func() int           // open TCP connections
	server   *subsystem.Subsystem // nil for expose
	release  func()               // releases its endpoints
	gone     <-chan struct{}
	notices  chan string // messages for the client that opened it; nil: none
	once     sync.Once
}

// Notices implements api.ProxySession.
func (s *proxySession) Notices() <-chan string { return s.notices }

// Done implements api.ProxySession.
func (s *proxySession) Done() <-chan struct{} { return s.gone }

// Err implements api.ProxySession.
func (s *proxySession) Err() error {
	if s.server != nil && s.server.Err() != nil {
		return s.server.Err()
	}
	return errors.New("the node left its swarm, or the swarm took the address away")
}

// Close implements api.ProxySession.
func (s *proxySession) Close() {
	s.once.Do(func() {
		if s.server != nil {
			if err := s.server.Stop(proxyTimeout); err != nil {
				s.p.log.Warn("cannot close a proxy", "listen", s.state.Listen, "error", err)
			}
		}
		s.release()
		s.p.mu.Lock()
		defer s.p.mu.Unlock()
		delete(s.p.sessions, s)
	})
}

// add registers a session, so that status shows it.
func (p *Proxies) add(s *proxySession) *proxySession {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sessions[s] = true
	return s
}

func (s *proxySession) answer() types.ProxySession {
	return types.ProxySession{Listen: s.state.Listen, Networks: s.state.Networks, Env: s.env}
}

// OpenProxy implements api.ProxyBackend.
func (p *Proxies) OpenProxy(ctx context.Context, req types.ProxyRequest) (types.ProxySession, api.ProxySession, error) {
	hosts, err := p.attached(ctx, req.Networks)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	s, err := p.serveProxy(hosts, req.Listen, req.AllUsers)
	if err != nil {
		hosts.close()
		return types.ProxySession{}, nil, err
	}
	return s.answer(), s, nil
}

// serveProxy starts a proxy to the networks of hosts. The session closes hosts.
func (p *Proxies) serveProxy(hosts *sharedHosts, listen string, anybody bool) (*proxySession, error) {
	ln, err := listenLocal(listen)
	if err != nil {
		return nil, err
	}
	dialer := &overlayDialer{endpoints: p.endpoints, hosts: hosts.list}
	server := proxy.New(proxy.Config{Authenticate: p.authenticate(dialer), Own: dialer, Anybody: anybody, Log: p.log})
	s := &proxySession{
		p: p, active: server.Active, release: hosts.close, networks: hosts.names,
		state: types.ProxyState{Kind: "proxy", Listen: ln.Addr().String(), Networks: hosts.names()},
	}
	if at, ok := ln.Addr().(*net.TCPAddr); ok {
		s.env = p.Env(at.AddrPort(), proxyUser)
	}
	s.server = subsystem.Start(context.Background(), "proxy at "+s.state.Listen, func(ctx context.Context) error { return server.Serve(ctx, ln) })
	s.gone = s.server.Done()
	return p.add(s), nil
}

// OpenForward implements api.ProxyBackend.
func (p *Proxies) OpenForward(ctx context.Context, req types.ForwardRequest) (types.ProxySession, api.ProxySession, error) {
	if _, _, err := splitTarget(req.Target); err != nil {
		return types.ProxySession{}, nil, invalidProxy("invalid target %q: %v", req.Target, err)
	}
	if at, err := netip.ParseAddrPort(req.Listen); err == nil && !at.Addr().IsLoopback() && !req.AllUsers {
		return types.ProxySession{}, nil, invalidProxy("%s is not a loopback address, so ovnd could not tell who connects: --all-users allows everybody", at)
	}
	hosts, err := p.attached(ctx, req.Networks)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	ln, err := listenLocal(req.Listen)
	if err != nil {
		hosts.close()
		return types.ProxySession{}, nil, err
	}
	dialer := &overlayDialer{endpoints: p.endpoints, hosts: hosts.list}
	notices := make(chan string, maxNotices)
	f := &proxy.Forward{
		Dial:    func(ctx context.Context) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", req.Target) },
		Anybody: req.AllUsers, Log: p.log,
		Refused: func(err error) {
			select {
			case notices <- "a connection was reset: " + err.Error():
			default: // the log has it too
			}
		},
	}
	s := &proxySession{
		p: p, active: f.Active, release: hosts.close, notices: notices,
		state: types.ProxyState{Kind: "forward", Listen: ln.Addr().String(), Target: req.Target, Networks: hosts.names()},
	}
	s.server = subsystem.Start(context.Background(), "forward at "+s.state.Listen, func(ctx context.Context) error { return f.Serve(ctx, ln) })
	s.gone = s.server.Done()
	p.add(s)
	return s.answer(), s, nil
}

// OpenExpose implements api.ProxyBackend.
func (p *Proxies) OpenExpose(ctx context.Context, req types.ExposeRequest) (types.ProxySession, api.ProxySession, error) {
	protocol, ok := map[string]directory.Protocol{"": directory.TCP, "tcp": directory.TCP, "udp": directory.UDP}[req.Protocol]
	switch {
	case !ok:
		return types.ProxySession{}, nil, invalidProxy("invalid protocol %q: tcp and udp can be exposed", req.Protocol)
	case req.Port == 0 || req.Target.Port() == 0 || !req.Target.IsValid():
		return types.ProxySession{}, nil, invalidProxy("want a port on the network, and an address and port of this machine")
	case len(req.Networks) > 1:
		return types.ProxySession{}, nil, invalidProxy("a program is exposed on one network: give --network once")
	}
	networks, err := p.orOnly(ctx, req.Networks)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	ep, err := p.endpoints.open(ctx, endpointConfig{
		network: networks[0], name: req.Name,
		target: func(p directory.Protocol, port uint16) (netip.AddrPort, bool) {
			return req.Target, p == protocol && port == req.Port
		},
	})
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	s := p.add(&proxySession{
		p: p, gone: ep.gone, release: func() { p.endpoints.close(ep) },
		active: func() int { return ep.Stats().Active },
		state: types.ProxyState{
			Kind: "expose", Listen: fmt.Sprintf("%s (%s) %d/%s", req.Name, ep.Addr(), req.Port, protocol),
			Target: req.Target.String(), Networks: []string{ep.att.Network.Name},
		},
	})
	return types.ProxySession{Networks: s.state.Networks, Address: ep.Addr()}, s, nil
}

// Connect implements api.ProxyBackend.
func (p *Proxies) Connect(ctx context.Context, req types.ConnectRequest) (api.ProxyStream, error) {
	hosts := p.shared(req.Networks)
	dialer := &overlayDialer{endpoints: p.endpoints, hosts: hosts.list}
	far, err := dialer.DialContext(ctx, "tcp", req.Target)
	if err != nil {
		hosts.close()
		return nil, connectError(err)
	}
	return func(near net.Conn) {
		defer hosts.close()
		netstack.Splice(near, far)
	}, nil
}

// connectError gives err the class from which the API derives its status code.
func connectError(err error) error {
	switch {
	case errors.Is(err, proxy.ErrNoName):
		return cerrdefs.ErrNotFound.WithMessage(err.Error())
	case errors.Is(err, proxy.ErrForbidden):
		return cerrdefs.ErrPermissionDenied.WithMessage(err.Error())
	case cerrdefs.IsNotFound(err), cerrdefs.IsInvalidArgument(err), cerrdefs.IsPermissionDenied(err):
		return err
	}
	return cerrdefs.ErrUnavailable.WithMessage(err.Error())
}

// States describes the sessions, for status.
func (p *Proxies) States() []types.ProxyState {
	p.mu.Lock()
	defer p.mu.Unlock()
	list := make([]types.ProxyState, 0, len(p.sessions))
	for s := range p.sessions {
		st := s.state
		if s.networks != nil {
			st.Networks = s.networks()
		}
		st.Connections = s.active()
		list = append(list, st)
	}
	slices.SortFunc(list, func(a, b types.ProxyState) int {
		return cmp.Or(strings.Compare(a.Kind, b.Kind), strings.Compare(a.Listen, b.Listen))
	})
	return list
}

// invalidProxy returns an error about the request.
func invalidProxy(format string, args ...any) error {
	return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(format, args...))
}

var _ api.ProxyBackend = (*Proxies)(nil)
