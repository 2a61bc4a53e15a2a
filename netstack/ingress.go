package netstack

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// portRetryInterval is the time between two attempts to open a port.
const portRetryInterval = 5 * time.Second

// IngressConfig describes an [Ingress].
type IngressConfig struct {
	// Addrs are the host's addresses to listen on. Failing to open a port at the first,
	// the node's own, is an error. At the others, such as 127.0.0.1, it is not.
	Addrs []netip.Addr
	// AllAddrs opens ports at every address of the machine. If another program uses the
	// port at one of them, Addrs apply.
	AllAddrs bool
	Balancer *Balancer       // of the ingress network
	Node     string          // host name, for errors
	Log      *slog.Logger    // nil: the default one
	Drops    *drops.Counters // counts dropped packets; may be nil
	// ReleaseUDPPort is called for a UDP port that is in use. It makes the node's own
	// sockets release the port, and reports whether one had used it. It may be nil.
	ReleaseUDPPort func(port uint16) bool
	// HostPorts is shared by everything that publishes ports on this machine. If nil,
	// the ingress uses its own.
	HostPorts *HostPorts
	// Flows is the node's flow log. It may be nil.
	Flows *flowlog.Log
	// Rules decide about clients. nil lets all in.
	Rules firewall.PublishedRules
	// TaskDialer returns nil unless an endpoint is a task of this node with a gateway. The field may be nil.
	TaskDialer func(endpointID string) TaskDialer
}

// An Ingress serves the published ports of a swarm at one node. It connects each client
// to the next backend of the port's service, on any node. All methods are safe for
// concurrent use.
type Ingress struct {
	cfg  IngressConfig
	woke chan struct{} // has an element if a port must be opened at another number

	mu        sync.Mutex
	closed    bool
	ports     map[portKey]*ingressPort
	overLimit bool        // more ports are published than may be open
	closing   []*hostPort // closed ports that still have connections
}

// A portKey identifies a published port for clients.
type portKey struct {
	published uint16
	protocol  directory.Protocol
}

func keyOf(p directory.Port) portKey { return portKey{p.Published, p.Protocol} }

// An ingressPort is one published port. It exists while a service publishes it or a
// caller reserves it. Ingress.mu guards it.
type ingressPort struct {
	port     directory.Port
	service  *directory.Service // nil: reserved only
	reserved int
	open     *hostPort // nil if it could not be opened
	err      error     // why it could not be opened
}

// PortStatus is the state of one published port at this node.
type PortStatus struct {
	Port                   directory.Port
	ServiceID, ServiceName string       // "" for a port that is only reserved
	Addrs                  []netip.Addr // on which the node listens
	// Number is the open port: Published, or the port that stands in for it because the
	// node may not bind it; 0 if none is open.
	Number uint16
	Err    error // why the port is not open; nil if it is
}

// NewIngress returns an ingress without ports. Update and Reserve open them.
func NewIngress(cfg IngressConfig) *Ingress {
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	if cfg.HostPorts == nil {
		cfg.HostPorts = new(HostPorts)
	}
	return &Ingress{cfg: cfg, woke: make(chan struct{}, 1), ports: make(map[portKey]*ingressPort)}
}

// Update opens the ports that the services of snap publish, and closes others.
// Connections through a closed port continue. If a port cannot be opened, Update logs
// an error, Ports shows it, and Run tries again. If there are too many ports, open ones
// stay open, and new ones are opened in the order of services.
func (i *Ingress) Update(snap *directory.Snapshot) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.closed {
		return
	}
	published := make(map[portKey]bool)
	var inOrder []*ingressPort
	for _, s := range snap.SortedServices() {
		for _, port := range s.Ports {
			if published[keyOf(port)] {
				continue // two services publish it: every node serves the first
			}
			published[keyOf(port)] = true
			p := i.portLocked(port)
			p.port, p.service = port, s
			inOrder = append(inOrder, p)
		}
	}
	for key, p := range i.ports {
		if !published[key] {
			p.service = nil
			i.releaseLocked(p)
		}
	}
	i.openAllLocked(slices.DeleteFunc(slices.Clone(inOrder), func(p *ingressPort) bool {
		i.dropDisplacedLocked(p)
		failed := p.err != nil && !errors.Is(p.err, errTooManyPorts)
		return p.open != nil || failed
	}))
	for _, p := range inOrder {
		if p.open != nil && p.port.Protocol == directory.UDP {
			p.open.resume(i.cfg.Balancer.saved.routes(p.port.Published))
		}
	}
}

// dropDisplacedLocked removes the fallback port of p if another service needs its port.
func (i *Ingress) dropDisplacedLocked(p *ingressPort) {
	if p.open != nil && p.open.displaced.Load() {
		i.closing = append(i.closing, p.open)
		p.open = nil
	}
}

// openAllLocked opens published ports in their order, up to the limit.
func (i *Ingress) openAllLocked(ports []*ingressPort) {
	var full error
	beyond := 0
	for _, p := range ports {
		if full == nil {
			if err := i.openLocked(p); errors.Is(err, errTooManyPorts) {
				full = errors.Unwrap(err)
			} else if err != nil {
				i.cfg.Log.Error("cannot open a published port", "service", p.service.Name, "error", err)
			}
		}
		if full != nil {
			p.err = &PortError{Node: i.cfg.Node, Port: p.port, Err: full}
			beyond++
		}
	}
	if beyond > 0 && !i.overLimit {
		i.cfg.Log.Error("too many published ports: some stay closed", "closed", beyond, "error", full)
	}
	i.overLimit = beyond > 0
}

// Reserve opens ports before a service publishes them. Until then connections are
// reset. If one port cannot be opened, none stays open, and the error is a
// [*PortError]. release closes the ports, except those that a service publishes by
// then.
func (i *Ingress) Reserve(ports []directory.Port) (release func(), err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.closed {
		return nil, net.ErrClosed
	}
	var held []*ingressPort
	giveUp := func() {
		for _, p := range held {
			p.reserved--
			i.releaseLocked(p)
		}
		held = nil
	}
	for _, port := range ports { // want all ports first, so that no fallback port uses one of them
		p := i.portLocked(port)
		p.reserved++
		held = append(held, p)
	}
	for _, p := range held {
		i.dropDisplacedLocked(p)
		if p.open == nil {
			if err := i.openLocked(p); err != nil {
				giveUp()
				return nil, err
			}
		}
	}
	return func() {
		i.mu.Lock()
		defer i.mu.Unlock()
		if !i.closed { // shutdown has released all ports
			giveUp()
		}
	}, nil
}

// portLocked returns the entry for port. It creates a missing one.
func (i *Ingress) portLocked(port directory.Port) *ingressPort {
	p := i.ports[keyOf(port)]
	if p == nil {
		p = &ingressPort{port: port}
		i.ports[keyOf(port)] = p
		i.cfg.HostPorts.want(keyOf(port))
	}
	return p
}

// openLocked opens p. If p uses a fallback port, it tries to open a better number.
func (i *Ingress) openLocked(p *ingressPort) error {
	open, err := i.cfg.HostPorts.open(hostPortConfig{
		addrs: i.cfg.Addrs, all: i.cfg.AllAddrs, port: p.port, log: i.cfg.Log, drops: i.cfg.Drops, releaseUDP: i.cfg.ReleaseUDPPort,
		dial: func(ctx context.Context, client outsider) (net.Conn, error) { return i.dial(ctx, p, client) },
		wake: i.wake, flows: i.cfg.Flows, server: func() (flowlog.Party, uint16) { return i.serverOf(p) },
		rules: i.cfg.Rules, service: func() (string, uint16) { return i.serviceOf(p) },
	}, p.open)
	switch {
	case err != nil && p.open == nil:
		p.err = &PortError{Node: i.cfg.Node, Port: p.port, Err: err}
		return p.err
	case err != nil || open == nil:
		return nil // no better number is free
	}
	if p.open != nil {
		i.cfg.HostPorts.close(p.open)
		i.closing = append(i.closing, p.open)
	}
	if open.number != p.port.Published {
		i.cfg.Log.Warn("this node has no permission to open a published port, and opened another one instead", "port", p.port.Published, "at", open.number)
	} else if p.open != nil {
		i.cfg.Log.Info("a published port is open now, and replaces its fallback port", "port", p.port.Published, "before", p.open.number)
	}
	p.open, p.err = open, nil
	open.start()
	return nil
}

// wake makes Run retry the ports soon.
func (i *Ingress) wake() { wakeup.Signal(i.woke) }

// dial connects to the next backend of the service that publishes p.
func (i *Ingress) dial(ctx context.Context, p *ingressPort, client outsider) (net.Conn, error) {
	i.mu.Lock()
	port, service := p.port, p.service
	i.mu.Unlock()
	if service == nil {
		return nil, errNoBackend
	}
	client.dialer = i.cfg.TaskDialer
	return i.cfg.Balancer.dialPublished(ctx, service.ID, port, client)
}

// serverOf returns the service of a port for the flow log. Until there is one, the node is the server.
func (i *Ingress) serverOf(p *ingressPort) (flowlog.Party, uint16) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if p.service == nil {
		return flowlog.Party{Kind: flowlog.Node, Name: i.cfg.Node}, p.port.Published
	}
	return flowlog.Party{Kind: flowlog.Service, Name: p.service.Name}, p.port.Target
}

// serviceOf returns the ID of the service that publishes p, or "", and the port of its tasks.
func (i *Ingress) serviceOf(p *ingressPort) (id string, target uint16) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if p.service == nil {
		return "", 0
	}
	return p.service.ID, p.port.Target
}

// releaseLocked closes p unless it is still published or reserved.
func (i *Ingress) releaseLocked(p *ingressPort) {
	if p.service != nil || p.reserved > 0 {
		return
	}
	if p.open != nil {
		i.cfg.HostPorts.close(p.open)
		i.closing = append(i.closing, p.open)
	}
	delete(i.ports, keyOf(p.port))
	i.cfg.HostPorts.unwant(keyOf(p.port))
}

// Run retries ports that could not be opened, or only with a fallback port, until ctx ends.
// Then it closes all ports, resets their connections and ends every goroutine of the
// ingress.
func (i *Ingress) Run(ctx context.Context) error {
	retryPorts(ctx, i.woke, i.retry)
	i.shutdown()
	return nil
}

// retry opens ports that could not be opened before, and removes closed ones without
// connections.
func (i *Ingress) retry() {
	i.mu.Lock()
	full := false
	for _, p := range i.ports {
		i.dropDisplacedLocked(p)
		if p.open != nil && p.open.number == p.port.Published || full && errors.Is(p.err, errTooManyPorts) {
			continue
		}
		failed := p.err != nil
		err := i.openLocked(p)
		if full = full || errors.Is(err, errTooManyPorts); err == nil && failed {
			i.cfg.Log.Info("a published port is open now", "port", p.port.Published, "protocol", p.port.Protocol.String())
		} else if err != nil && !failed {
			i.cfg.Log.Error("a published port is not open any more", "error", err)
		}
	}
	var idle []*hostPort
	i.closing = slices.DeleteFunc(i.closing, func(h *hostPort) bool {
		if !h.idle() {
			return false
		}
		idle = append(idle, h)
		return true
	})
	i.mu.Unlock()
	for _, h := range idle {
		h.reset() // waits for goroutines that may need i.mu in dial
	}
}

func (i *Ingress) shutdown() {
	i.mu.Lock()
	i.closed = true
	all := i.closing
	for key, p := range i.ports {
		if p.open != nil {
			i.cfg.HostPorts.close(p.open)
			all = append(all, p.open)
		}
		i.cfg.HostPorts.unwant(key)
	}
	i.ports, i.closing = nil, nil
	i.mu.Unlock()
	for _, h := range all {
		h.reset()
	}
}

// Ports returns the state of all ports, sorted by number and protocol.
func (i *Ingress) Ports() []PortStatus {
	i.mu.Lock()
	defer i.mu.Unlock()
	all := make([]PortStatus, 0, len(i.ports))
	for _, p := range i.ports {
		st := PortStatus{Port: p.port, Err: p.err}
		if p.service != nil {
			st.ServiceID, st.ServiceName = p.service.ID, p.service.Name
		}
		if p.open != nil {
			st.Addrs, st.Number = slices.Clone(p.open.at), p.open.number
		}
		all = append(all, st)
	}
	slices.SortFunc(all, func(a, b PortStatus) int {
		return cmp.Or(cmp.Compare(a.Port.Published, b.Port.Published), cmp.Compare(a.Port.Protocol, b.Port.Protocol))
	})
	return all
}
