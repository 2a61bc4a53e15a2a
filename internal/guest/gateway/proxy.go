package gateway

import (
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/netstack/userstack"
)

// A proxy is a replacement's endpoint on one network.
type proxy struct {
	network   model.Network
	addr      netip.Prefix
	mtu       int
	record    directory.Endpoint
	port      atomic.Pointer[dataplane.StackPort]
	stack     atomic.Pointer[userstack.Stack] // nil before openStack
	direct    *endpoint                       // of a direct instance, or nil
	turn      atomic.Uint64                   // of the round robin over the tasks
	unprotect func()

	mu     sync.Mutex
	closed bool
}

// openProxies opens the proxies, and does not announce them. dial is nil for an instance.
func (r *Replacement) openProxies(networks []model.Network, dial Dial) error {
	for _, n := range networks {
		p := r.newProxy(n)
		if err := p.open(r); err != nil {
			return fmt.Errorf("network %s: %w", n.Name, err)
		}
		r.proxies = append(r.proxies, p)
	}
	for _, p := range r.proxies {
		if dial != nil {
			p.stack.Load().Forward(p.orTasks(dial, r.g.cfg.Store))
		}
	}
	return nil
}

func (r *Replacement) newProxy(n model.Network) *proxy {
	addr, s := r.lease.Addrs[n.ID], &r.service
	p := &proxy{network: n, addr: addr, record: directory.Endpoint{
		ID: model.NewID(), Name: s.Name + "." + hostLabel(r.by.By) + directory.GuestSuffix, Addr: addr.Addr(), MAC: encap.EndpointMAC(addr.Addr()),
		ServiceID: s.ID, ServiceName: s.Name, VIP: s.Networks[n.ID].VIP, Aliases: s.Networks[n.ID].Aliases, Way: s.Way, Balance: s.Balance,
		Replaces: !r.by.Instance,
	}}
	if n.Ingress {
		p.record.Ports = s.Ports
	}
	return p
}

func (p *proxy) open(r *Replacement) error {
	g := r.g
	snap, err := g.cfg.Networks.Acquire(p.network)
	if err != nil {
		return err
	}
	defer g.cfg.Networks.Release(p.network.ID)
	p.mtu = snap.MTU
	g.parking.remove(place{r.lease.ID, p.network.ID})
	rules := access.Service{ID: r.service.ID, HadRules: r.service.HasRules, Published: p.record.Ports}
	cfg := dataplane.StackPortConfig{Deliver: p.toStack}
	if r.direct != nil {
		d := newDirectPort(r, p)
		rules.Connections, cfg.Deliver, cfg.Batch = d.connections, d.deliver, d
	} else if err := p.openStack(); err != nil {
		return err
	} else {
		rules.Connections = p.stack.Load().Connections
	}
	p.unprotect = g.cfg.Networks.Rules().Protect(p.network.ID, p.addr.Addr(), rules)
	owner := &flowlog.Owner{Identity: func() flowlog.Identity { return flowlog.ServiceIdentity(r.service.Name) }, Forwards: true}
	cfg.Meter = g.cfg.Networks.Meter(p.network.ID, p.addr.Addr(), owner)
	port, err := g.openPort(p.network, &p.record, cfg)
	if err != nil {
		p.close(g)
		return err
	}
	p.port.Store(port)
	if p.direct != nil {
		p.direct.port = port
	}
	return nil
}

// openStack gives the proxy a TCP/IP stack, unless it has one. Most direct instances never need theirs.
func (p *proxy) openStack() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.closed:
		return net.ErrClosed
	case p.stack.Load() != nil:
		return nil
	}
	stack, err := userstack.New(userstack.Config{Addr: p.addr, MTU: p.mtu, Send: func(frames [][]byte) {
		if port := p.port.Load(); port != nil { // it sends nothing before
			port.Inject(frames)
		}
	}})
	p.stack.Store(stack)
	return err
}

func (p *proxy) toStack(frame []byte, packets int) {
	if p.stack.Load() != nil || p.openStack() == nil {
		p.stack.Load().Deliver(frame, packets)
	}
}

// closeProxies withdraws and closes the proxies.
func (r *Replacement) closeProxies() {
	r.announcing.Lock()
	defer r.announcing.Unlock()
	isHeld := r.leaveConnections()
	for _, p := range r.proxies {
		if !isHeld[p.direct] {
			r.g.withdraw(p.network.ID, &p.record)
		}
	}
	for _, p := range r.proxies {
		p.close(r.g)
	}
}

func (p *proxy) close(g *Gateway) {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	if stack := p.stack.Load(); stack != nil {
		stack.Close() // first: its resets leave through the port
	}
	if port := p.port.Load(); port != nil {
		g.closePort(p.network.ID, port)
	}
	p.unprotect()
	if p.direct != nil {
		p.direct.unguard()
	}
}
