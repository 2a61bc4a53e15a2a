package proxies

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest/gateway"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/netstack/proxy"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// proxyTimeout is how long the proxy of tasks may take to stop.
const proxyTimeout = 5 * time.Second

// A Node has the parts of the node that the proxies use.
type Node interface {
	// TaskHosts returns the endpoints of the task without TUN that has this user name, or nil.
	TaskHosts(user string) HostsFunc
	// Replace makes connections to a service arrive at dial, until the replacement is closed. Only a manager can do that.
	Replace(ctx context.Context, service string, dial gateway.Dial) (*gateway.Replacement, error)
}

// Proxies holds the proxies, forwards and exposed ports that this node offers to
// its user's programs outside of sandboxes. It implements apicore.ProxyBackend.
type Proxies struct {
	log       *slog.Logger
	node      Node
	endpoints *nodeEndpoints
	hub       *sessions.Hub
	drops     *drops.Counters
	file      string // of savedProxy
	savedProxy

	mu    sync.Mutex
	tasks *subsystem.Subsystem // proxy for tasks without TUN; nil: not started
}

// savedProxy is saved for the next run, because running programs continue to use it.
type savedProxy struct {
	Secret   string // passwords are derived from it
	TaskPort uint16 // of the proxy for tasks without TUN; 0: none yet
}

// Open loads the secret of the last run, so that passwords stay valid.
func Open(cfg *config.Config, o *overlay.Overlay, stateDir string, node Node) (*Proxies, error) {
	p := &Proxies{
		log: cfg.Log, node: node, endpoints: newNodeEndpoints(cfg.Log, o, cfg.Hostname, slices.Sorted(maps.Keys(cfg.Services))),
		file: statedir.Proxy.In(stateDir), drops: &o.ProxyDrops,
	}
	if err := jsonfile.Load(p.file, &p.savedProxy); err != nil || p.Secret == "" {
		p.savedProxy = savedProxy{Secret: model.NewID()}
		if err := jsonfile.Save(p.file, p.savedProxy); err != nil {
			return nil, err
		}
	}
	p.hub = sessions.New(sessions.Config{
		Secret: p.Secret, Log: p.log, OtherUser: p.userEndpoint, Names: o.Names, Egress: p.egress, Expose: p.expose, Drops: p.drops,
		Networks: func(terms []string) sessions.Networks { return p.shared(terms) },
	})
	p.hub.SetAllUsers(cfg.Sidecar.AllUsers)
	return p, nil
}

// Join allows connections to the networks of a swarm.
func (p *Proxies) Join(m *overlay.Membership) { p.endpoints.join(m) }

// Leave closes the node's endpoints and the proxy for tasks, which must have ended.
func (p *Proxies) Leave() {
	p.endpoints.leave()
	p.closeTasks()
}

// CloseLeased closes the node's endpoints on networks that are not attachable, after its demotion.
func (p *Proxies) CloseLeased() { p.endpoints.closeLeased() }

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
	server := proxy.New(proxy.Config{Authenticate: p.hub.Authenticate(nil), Log: p.log, Drops: p.drops})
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

// Env returns the environment variables that make programs use the proxy at
// addr.
func (p *Proxies) Env(addr netip.AddrPort, user string) []string { return p.hub.Env(addr, user) }

// OpenProxy implements apicore.ProxyBackend.
func (p *Proxies) OpenProxy(ctx context.Context, req types.ProxyRequest) (types.ProxySession, apicore.ProxySession, error) {
	return p.hub.OpenProxy(ctx, req)
}

// OpenForward implements apicore.ProxyBackend.
func (p *Proxies) OpenForward(ctx context.Context, req types.ForwardRequest) (types.ProxySession, apicore.ProxySession, error) {
	return p.hub.OpenForward(ctx, req)
}

// Connect implements apicore.ProxyBackend.
func (p *Proxies) Connect(ctx context.Context, req types.ConnectRequest) (apicore.ProxyStream, error) {
	return p.hub.Connect(ctx, req)
}

// ProxyEnv implements apicore.ProxyBackend.
func (p *Proxies) ProxyEnv() (types.ProxyEnv, error) { return p.hub.ProxyEnv() }

// OpenOwn opens the proxy of `up --proxy`, unless addr is empty. The returned function
// serves it until ctx ends. If the user has named no network, the proxy is attached only while it is in use,
// because its address would prevent the removal of a network that the user did not name.
func (p *Proxies) OpenOwn(addr string, networks []string) (serve func(ctx context.Context), err error) {
	if len(networks) == 0 {
		return p.hub.OpenOwnOnDemand(addr, p.shared(nil))
	}
	return p.hub.OpenOwn(addr, networks)
}

// States describes the sessions, for status.
func (p *Proxies) States() []types.ProxyState { return p.hub.States() }

var _ apicore.ProxyBackend = (*Proxies)(nil)
