package proxies

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

const (
	// endpointIdleTimeout is how long an unused shared endpoint stays open for the next
	// user. An endpoint with open connections is in use.
	endpointIdleTimeout = 3 * time.Second
	// attachTimeout limits an attachment for which several callers wait.
	attachTimeout = 12 * time.Second
)

// A nodeEndpoint is an endpoint of the node itself on a network. Programs outside
// of sandboxes use it: their connections come from its address.
type nodeEndpoint struct {
	*overlay.StackHost
	membership *overlay.Membership // the membership that it belongs to
	att        model.Attachment
	leased     bool // the network is not attachable
	name       string
	id         string        // of the endpoint
	gone       chan struct{} // closed when the endpoint is closed or the swarm takes it away

	// The mutex of nodeEndpoints guards these. Only shared endpoints have them.
	refs int
	idle *time.Timer
}

// nodeEndpoints holds the endpoints of this node itself. They are closed when the
// node leaves its swarm or when nobody uses them.
type nodeEndpoints struct {
	log       *slog.Logger
	overlay   *overlay.Overlay
	hostname  string
	sidecarOf []string // the services whose applications run beside the node

	opening sync.Mutex // held while a shared endpoint is opened, so that there is one per network

	mu     sync.Mutex
	joined *overlay.Membership // nil: in no swarm
	all    map[*nodeEndpoint]bool
	shared map[string]*nodeEndpoint // by network ID
}

func newNodeEndpoints(log *slog.Logger, o *overlay.Overlay, hostname string, sidecarOf []string) *nodeEndpoints {
	return &nodeEndpoints{
		log: log, overlay: o, hostname: hostname, sidecarOf: sidecarOf,
		all: make(map[*nodeEndpoint]bool), shared: make(map[string]*nodeEndpoint),
	}
}

// An endpointConfig describes an endpoint to open.
type endpointConfig struct {
	network string // name, ID or prefix
	name    string
	target  overlay.PortTarget // nil: the endpoint only connects to others
}

// open attaches the node to a network with a new endpoint.
func (e *nodeEndpoints) open(ctx context.Context, cfg endpointConfig) (*nodeEndpoint, error) {
	m, err := e.membership()
	if err != nil {
		return nil, err
	}
	containerID := model.NewID()
	att, leased, err := e.attach(ctx, containerID, cfg)
	if err != nil {
		return nil, err
	}
	ep := &nodeEndpoint{membership: m, att: att, leased: leased, name: cfg.name, id: model.NewID(), gone: make(chan struct{})}
	if err := e.start(ep, containerID, cfg.target); err != nil {
		return nil, errors.Join(err, e.overlay.ReleaseAddress(att.TaskID))
	}
	if leased { // the swarm gives a node no load balancer for a lease
		if err := m.EnsureLeasedBalancer(ctx, att.Network.ID); err != nil {
			e.stop(ep)
			return nil, err
		}
	}
	e.mu.Lock()
	current := e.joined == m
	if current {
		e.all[ep] = true
	}
	e.mu.Unlock()
	if !current {
		e.stop(ep)
		return nil, overlay.ErrLeftSwarm
	}
	return ep, nil
}

// attach returns an address for an endpoint. On a network that is not attachable a manager leases one, if the
// endpoint only connects to others.
func (e *nodeEndpoints) attach(ctx context.Context, containerID string, cfg endpointConfig) (att model.Attachment, leased bool, err error) {
	o := e.overlay
	att, err = o.Swarm.AttachNetwork(ctx, containerID+policy.ProxySuffix, cfg.network, nil)
	if err == nil || cfg.target != nil || !o.Swarm.IsManager() {
		return att, false, err
	}
	list, _ := o.Swarm.GetNetworks(ctx) // without it the first error stands
	for i := range list {
		if n := &list[i]; !n.Attachable && !n.Ingress && refersTo(cfg.network, n.ID, n.Name) {
			att, err = o.Swarm.LeaseOwn(ctx, n.ID)
			return att, true, err
		}
	}
	return att, false, err
}

// proxyIdentity names the node's proxies in the flow log. For rules, those of a sidecar count as its service.
func (e *nodeEndpoints) proxyIdentity(m *overlay.Membership) flowlog.Identity {
	id := flowlog.NodeIdentity(e.hostname)
	for _, service := range e.sidecarOf {
		if m.Rules().Policy().Named(service) != nil {
			id.Source = flowlog.ServiceIdentity(service).Source
		}
	}
	return id
}

// start creates the endpoint's network stack and announces the endpoint.
func (e *nodeEndpoints) start(ep *nodeEndpoint, containerID string, target overlay.PortTarget) error {
	m, net := ep.membership, ep.att.Network
	snap, err := m.Acquire(net)
	if err != nil {
		return err
	}
	identity := func() flowlog.Identity { return e.proxyIdentity(m) }
	if target != nil {
		identity = func() flowlog.Identity { return flowlog.ContainerIdentity(ep.name) }
	}
	ep.StackHost, err = m.StartHost(overlay.HostConfig{
		NetworkID: net.ID, EndpointID: ep.id, Name: ep.name, Addr: ep.att.Addrs[0], MTU: snap.MTU, Target: target,
		Owner: &flowlog.Owner{Identity: identity},
	})
	if err == nil {
		err = m.AddEndpoint(net.ID, directory.Endpoint{
			ID: ep.id, Name: ep.name, SandboxID: containerID, Addr: ep.Addr(), MAC: encap.EndpointMAC(ep.Addr()),
			VTEP: m.VTEP(), Kind: directory.Task, TaskAliases: []string{containerID[:12]}, ClientOnly: target == nil,
		})
		if err != nil {
			err = errors.Join(err, ep.Close())
		}
	}
	if err != nil {
		m.Release(net.ID)
		return fmt.Errorf("network %s: %w", net.Name, err)
	}
	return nil
}

// stop withdraws the endpoint and releases its address.
func (e *nodeEndpoints) stop(ep *nodeEndpoint) {
	close(ep.gone)
	m, net := ep.membership, ep.att.Network
	if err := m.RemoveEndpoint(net.ID, ep.id); err != nil {
		e.log.Warn("cannot withdraw an endpoint", "endpoint", ep.name, "network", net.Name, "error", err)
	}
	if err := ep.Close(); err != nil {
		e.log.Warn("cannot close an endpoint", "endpoint", ep.name, "network", net.Name, "error", err)
	}
	m.Release(net.ID)
	if err := e.overlay.ReleaseAddress(ep.att.TaskID); err != nil {
		e.log.Info("address not released yet", "endpoint", ep.name, "network", net.Name, "error", err)
	}
}

// close closes an endpoint. Closing it again does nothing.
func (e *nodeEndpoints) close(ep *nodeEndpoint) {
	e.mu.Lock()
	open := e.forgetLocked(ep)
	e.mu.Unlock()
	if open {
		e.stop(ep)
	}
}

// closeIdle closes a shared endpoint after endpointIdleTimeout without use.
func (e *nodeEndpoints) closeIdle(ep *nodeEndpoint) {
	e.mu.Lock()
	open := false
	switch {
	case ep.refs > 0, !e.all[ep]: // taken again or closed meanwhile
	case ep.Dialed() > 0:
		ep.idle.Reset(endpointIdleTimeout)
	default:
		open = e.forgetLocked(ep)
	}
	e.mu.Unlock()
	if open {
		e.stop(ep)
	}
}

// forgetLocked removes an endpoint before it is stopped, so that use does not return it again.
// It reports whether the endpoint was open.
func (e *nodeEndpoints) forgetLocked(ep *nodeEndpoint) bool {
	open := e.all[ep]
	delete(e.all, ep)
	if e.shared[ep.att.Network.ID] == ep {
		delete(e.shared, ep.att.Network.ID)
	}
	if ep.idle != nil {
		ep.idle.Stop()
	}
	return open
}

// join allows endpoints on the networks of a swarm.
func (e *nodeEndpoints) join(m *overlay.Membership) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.joined = m
}

// membership returns the swarm that the node is in.
func (e *nodeEndpoints) membership() (*overlay.Membership, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.joined == nil {
		return nil, overlay.ErrNoSwarm
	}
	return e.joined, nil
}

// leave closes all endpoints, including those that are being opened. No other can be
// opened until the next join.
func (e *nodeEndpoints) leave() {
	e.mu.Lock()
	e.joined = nil
	all := slices.Collect(maps.Keys(e.all))
	e.mu.Unlock()
	for _, ep := range all {
		e.close(ep)
	}
}

// closeLeased closes the endpoints that only a manager may have.
func (e *nodeEndpoints) closeLeased() {
	e.mu.Lock()
	all := slices.Collect(maps.Keys(e.all))
	e.mu.Unlock()
	for _, ep := range all {
		if ep.leased {
			e.close(ep)
		}
	}
}

// owner returns the endpoint that has this attachment, or nil.
func (e *nodeEndpoints) owner(taskID string) *nodeEndpoint {
	e.mu.Lock()
	defer e.mu.Unlock()
	for ep := range e.all {
		if ep.att.TaskID == taskID {
			return ep
		}
	}
	return nil
}

// share returns the endpoint that all proxies share on a network. It opens one if
// there is none. The caller must release it once.
func (e *nodeEndpoints) share(ctx context.Context, network string) (*nodeEndpoint, error) {
	if ep := e.use(network); ep != nil {
		return ep, nil
	}
	e.opening.Lock()
	defer e.opening.Unlock()
	if ep := e.use(network); ep != nil { // opened meanwhile
		return ep, nil
	}
	ctx, cancel := context.WithTimeout(ctx, attachTimeout)
	defer cancel()
	ep, err := e.open(ctx, endpointConfig{network: network, name: directory.ProxyPrefix + e.hostname})
	if err != nil {
		return nil, err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.all[ep] {
		return nil, overlay.ErrLeftSwarm
	}
	ep.refs++
	e.shared[ep.att.Network.ID] = ep
	return ep, nil
}

// use returns the shared endpoint of a network and counts one more user, or nil
// if there is none.
func (e *nodeEndpoints) use(network string) *nodeEndpoint {
	e.mu.Lock()
	defer e.mu.Unlock()
	for id, ep := range e.shared {
		if refersTo(network, id, ep.att.Network.Name) {
			ep.refs++
			if ep.idle != nil {
				ep.idle.Stop()
				ep.idle = nil
			}
			return ep
		}
	}
	return nil
}

// keep keeps the shared endpoint of a network open, if there is one, until release is called. The node may have
// its load balancer there only for this endpoint.
func (e *nodeEndpoints) keep(networkID string) (release func()) {
	if ep := e.use(networkID); ep != nil {
		return func() { e.release(ep) }
	}
	return func() {}
}

// release ends one use of a shared endpoint.
func (e *nodeEndpoints) release(ep *nodeEndpoint) {
	e.mu.Lock()
	defer e.mu.Unlock()
	ep.refs--
	if ep.refs == 0 && e.all[ep] {
		ep.idle = time.AfterFunc(endpointIdleTimeout, func() { e.closeIdle(ep) })
	}
}

// onlyNetwork returns the swarm's only attachable network, for calls that name
// none.
func (e *nodeEndpoints) onlyNetwork(ctx context.Context) (string, error) {
	swarm := e.overlay.Swarm
	list, err := swarm.GetNetworks(ctx)
	if err != nil {
		return "", cerrdefs.ErrInvalidArgument.WithMessage("which network? Name it with --network")
	}
	var names []string
	for i := range list {
		if n := &list[i]; n.Attachable && !n.Ingress {
			names = append(names, n.Name)
		}
	}
	switch len(names) {
	case 0:
		if !swarm.IsManager() {
			return "", cerrdefs.ErrInvalidArgument.WithMessage("--network is required, because a worker knows only the networks that it has joined")
		}
		return "", cerrdefs.ErrInvalidArgument.WithMessage("no attachable network exists: create one with \"ovnd network create --attachable NAME\", or choose a network with --network")
	case 1:
		return names[0], nil
	}
	return "", cerrdefs.ErrInvalidArgument.WithMessage("which network? Name it with --network: " + strings.Join(names, ", "))
}

// refersTo reports whether a user's term means a network: its name, its ID or the start of
// that. A term of less than the 12 digits that `network ls` shows may be the name of
// another network.
func refersTo(term, id, name string) bool {
	abbreviated := len(term) >= 12 && strings.HasPrefix(id, term)
	return term == name || term == id || abbreviated
}

// Dialed returns the number of open connections of the node's proxies and forwards.
func (p *Proxies) Dialed() (n int) {
	p.endpoints.mu.Lock()
	defer p.endpoints.mu.Unlock()
	for ep := range p.endpoints.all {
		n += ep.Dialed()
	}
	return n
}
