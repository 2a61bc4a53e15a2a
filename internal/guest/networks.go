package guest

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// Limits of what a manager can make a guest keep.
	maxNetworkEndpoints = 1 << 17
	minMTU              = 68
	// nominalVNI is in all snapshots. A guest does not learn the swarm's, and 0 means a network without names.
	nominalVNI = 1
	// maxYoung limits how long a manager's directory counts as incomplete.
	maxYoung = 30 * time.Second
)

// A Service is a service on one of the guest's networks, with or without tasks.
type Service struct {
	Name     string
	Aliases  []string
	VIP      netip.Addr       // invalid in mode dnsrr
	Ports    []directory.Port // that it declares: Protocol and Target
	HasRules bool
}

// Services returns the services of a network, by name. The caller must not change them.
func (c *Client) Services(networkID string) []Service {
	c.networks.mu.Lock()
	defer c.networks.mu.Unlock()
	if n := c.networks.byID[networkID]; n != nil {
		return n.services
	}
	return nil
}

// Network returns the network that a user's term means: a name, an ID or the start of one. The empty
// term means the only one.
func (c *Client) Network(ctx context.Context, term string) (*directory.Snapshot, error) {
	if c.Err() != nil || len(c.Store().Networks()) == 0 {
		if err := c.waitReadyFor(ctx, rejoinWait); err != nil {
			return nil, err
		}
	}
	w, list := c.identity.welcome(), c.Store().Networks()
	if term == "" && len(w.Networks) == 1 {
		term = w.Networks[0]
	}
	if term == "" {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage("which network? Name it with --network: " + strings.Join(w.Networks, ", "))
	}
	snap, found, err := directory.FindNetwork(list, term, func(s *directory.Snapshot) (id, name string) { return s.ID, s.Name })
	switch {
	case err != nil:
		return nil, invalid(err)
	case found:
		return snap, nil
	case slices.Contains(w.Networks, term):
		return nil, cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("network %s not found: it was removed. The invitation covers it when it is created again", term))
	}
	return nil, cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("network %s not found: invitation %s is for %s", term, w.Invitation, strings.Join(w.Networks, ", ")))
}

// Networks returns the networks that a user's terms mean, in that order; see [Client.Network]. No terms
// means all, in the order of the invitation. The result is never empty: without a directory it is
// unknown whether a name is on a network.
//
// Like a packet, the call makes the guest check a silent connection, whose directory may be stale.
func (c *Client) Networks(ctx context.Context, terms []string) ([]*directory.Snapshot, error) {
	if s := c.ready.Load(); s != nil {
		s.noteActivity()
	}
	if len(terms) == 0 {
		return c.allNetworks(ctx)
	}
	list := make([]*directory.Snapshot, len(terms))
	for i, term := range terms {
		snap, err := c.Network(ctx, term)
		if err != nil {
			return nil, err
		}
		list[i] = snap
	}
	return list, nil
}

func (c *Client) allNetworks(ctx context.Context) ([]*directory.Snapshot, error) {
	if all := c.Store().Networks(); len(all) > 0 {
		return all, nil
	}
	only, err := c.Network(ctx, "") // waits for the directory, or explains
	if all := c.Store().Networks(); len(all) > 0 {
		return all, nil
	}
	if err != nil {
		return nil, err
	}
	return []*directory.Snapshot{only}, nil
}

// IsVIP reports whether addr is the VIP of a service, even of one without tasks.
func (c *Client) IsVIP(networkID string, addr netip.Addr) bool {
	return slices.ContainsFunc(c.Services(networkID), func(s Service) bool { return s.VIP == addr })
}

// networks makes snapshots of the managers' directories. They stay while there is no connection.
type networks struct {
	store      *directory.Store
	invited    func() []string // the names in the invitation, in its order
	unreported unreported
	homes      directory.Homes

	mu      sync.Mutex
	byID    map[string]*network
	version uint64
}

type network struct {
	base      directory.Snapshot // without endpoints
	endpoints *directory.Builder
	addrs     map[netip.Addr]bool // of the endpoints; false if only an earlier connection has named it
	answers   *directory.Answers
	services  []Service
	described map[string]wire.Service // the same, as the manager has sent them
	stale     bool                    // addrs may have unconfirmed ones
	expiry    *time.Timer             // removes them; may be nil
}

func newNetworks() *networks {
	return &networks{
		store: directory.NewStore(), invited: func() []string { return nil }, byID: make(map[string]*network),
		unreported: unreported{news: make(chan struct{}, 1)},
	}
}

// apply applies changes of a network.
func (ns *networks) apply(d *wire.Directory) {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	if d.Network != nil {
		ns.beginLocked(wire.Printable(d.ID), d.Network)
	}
	n := ns.byID[d.ID]
	if n == nil {
		return
	}
	for _, addr := range d.Delete {
		n.delete(addr)
	}
	for i := range d.Set {
		n.set(&d.Set[i])
	}
	if d.Services != nil || len(d.SetServices)+len(d.DeleteServices) > 0 {
		n.changeServices(d)
		ns.homes.Note(&n.base)
	}
	if d.More {
		return
	}
	n.base.YoungUntil = time.Time{}
	if d.Young > 0 {
		n.base.YoungUntil = time.Now().Add(time.Duration(min(d.Young, maxYoung.Milliseconds())) * time.Millisecond)
	}
	ns.publishLocked(n)
}

// beginLocked starts a connection's directory of a network. Endpoints of the last connection stay while the
// manager may not know all yet, so that connections to them outlive its restart.
func (ns *networks) beginLocked(id string, info *wire.Network) {
	n := ns.byID[id]
	if n == nil {
		if len(ns.byID) >= 2*wire.MaxNetworks { // the old ones go with the next overview
			return
		}
		n = &network{endpoints: directory.NewBuilder(0), addrs: make(map[netip.Addr]bool), described: make(map[string]wire.Service)}
		n.answers = ns.unreported.answersOf(id)
		ns.byID[id] = n
	}
	n.base = directory.Snapshot{
		ID: id, VNI: nominalVNI, Name: wire.Printable(info.Name), MTU: max(info.MTU, minMTU), Created: info.Created,
		Internal: info.Internal, Encrypted: info.Encrypted, Multicast: info.Multicast, Attachable: true,
		Answers: n.answers, Homes: &ns.homes,
	}
	n.base.Rank = slices.Index(ns.invited(), n.base.Name)
	for _, p := range info.Subnets {
		n.base.Subnets = append(n.base.Subnets, directory.Subnet{Prefix: p})
	}
	for addr := range n.addrs {
		n.addrs[addr] = false
	}
	n.stale = len(n.addrs) > 0
}

func (n *network) stopExpiry() {
	if n.expiry != nil {
		n.expiry.Stop()
		n.expiry = nil
	}
}

func (ns *networks) publishLocked(n *network) {
	n.stopExpiry()
	switch {
	case !n.stale:
	case n.base.Young():
		n.expiry = time.AfterFunc(time.Until(n.base.YoungUntil), func() { ns.expire(n) })
	default:
		n.stale = false
		for addr, confirmed := range n.addrs {
			if !confirmed {
				n.delete(addr)
			}
		}
	}
	ns.version++
	snap := n.base
	snap.Version = ns.version
	n.endpoints.Fill(&snap)
	ns.store.Publish(&snap)
}

func (ns *networks) expire(n *network) {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	if ns.byID[n.base.ID] == n {
		ns.publishLocked(n)
	}
}

func (n *network) set(e *wire.Endpoint) {
	_, known := n.addrs[e.Addr]
	full := !known && len(n.addrs) >= maxNetworkEndpoints
	if !e.Addr.Is4() || full {
		return
	}
	ep := &directory.Endpoint{
		ID: wire.Printable(e.ID), Name: wire.Printable(e.Name), TaskAliases: printable(e.TaskAliases),
		Addr: e.Addr, MAC: encap.EndpointMAC(e.Addr), VIP: e.VIP,
		ServiceID: wire.Printable(e.ServiceID), ServiceName: wire.Printable(e.ServiceName), Aliases: printable(e.Aliases),
		Disabled: e.Draining, Pending: e.Pending, Replaces: e.Replaces, Balance: directory.Balance(e.Balance),
		PendingProtocols: directory.Protocols(e.PendingProtocols), Naming: directory.Naming(e.Naming), Hostname: wire.Printable(e.Hostname),
	}
	if e.Proxied {
		ep.Way = directory.Proxied
	}
	n.addrs[e.Addr] = true
	n.endpoints.Set(ep)
}

func (n *network) delete(addr netip.Addr) {
	delete(n.addrs, addr)
	n.endpoints.Delete(addr)
}

func (n *network) changeServices(d *wire.Directory) {
	if d.Services != nil {
		clear(n.described)
	}
	for _, name := range d.DeleteServices {
		delete(n.described, name)
	}
	for _, s := range slices.Concat(d.Services, d.SetServices) {
		if len(n.described) < maxNetworkEndpoints {
			n.described[s.Name] = s
		}
	}
	n.setServices(slices.SortedFunc(maps.Values(n.described), func(a, b wire.Service) int { return strings.Compare(a.Name, b.Name) }))
}

func (n *network) setServices(list []wire.Service) {
	n.services, n.base.ServiceNames = make([]Service, len(list)), make(map[string]struct{})
	n.base.SlotHosts = nil
	n.base.ServicePorts = make(map[string][]directory.Port, len(list))
	for i, s := range list {
		out := Service{Name: wire.Printable(s.Name), Aliases: printable(s.Aliases), VIP: s.VIP, HasRules: s.HasRules}
		for _, port := range s.TCP {
			out.Ports = append(out.Ports, directory.Port{Protocol: directory.TCP, Target: port})
		}
		for _, port := range s.UDP {
			out.Ports = append(out.Ports, directory.Port{Protocol: directory.UDP, Target: port})
		}
		for _, name := range append([]string{out.Name}, out.Aliases...) {
			n.base.ServiceNames[strings.ToLower(name)] = struct{}{}
		}
		if s.HostPattern != "" {
			n.base.SlotHosts = append(n.base.SlotHosts, directory.SlotHosts{Service: out.Name, Pattern: s.HostPattern, Last: s.LastSlot})
		}
		n.services[i] = out
		n.base.ServicePorts[out.Name] = ingressPorts(s)
	}
}

// ingressPorts returns the ports for a service's SRV records.
func ingressPorts(s wire.Service) (ports []directory.Port) {
	for _, p := range s.Ingress {
		ports = append(ports, directory.Port{Name: p.Name, Protocol: directory.Protocol(p.Protocol), Target: p.Target})
	}
	return ports
}

// keep removes all networks but these.
func (ns *networks) keep(ids []string) {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	for id, n := range ns.byID {
		if !slices.Contains(ids, id) {
			n.stopExpiry()
			delete(ns.byID, id)
			ns.store.Remove(id)
		}
	}
}

func (ns *networks) clear() { ns.keep(nil) }
