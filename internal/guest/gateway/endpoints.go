package gateway

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// maxNameBytes limits an endpoint's names together: they must fit its gossip record.
	maxNameBytes = 640
	// Lengths of an endpoint's key and of a DNS label. In the patterns they would cost each start of the
	// program milliseconds.
	maxKey   = 16
	maxLabel = 63
)

var (
	keyRE = regexp.MustCompile(`^[a-z0-9]+$`)
	// labelRE has no dots: with them a guest could answer for tasks.web, or for a domain outside.
	labelRE = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_-]*$`)
	notHost = regexp.MustCompile(`[^a-zA-Z0-9-]+`)
)

// An endpoint is a guest's port of the switch.
type endpoint struct {
	guestID   string
	key       string
	leaseID   string
	addr      netip.Prefix
	network   model.Network
	record    directory.Endpoint
	port      *dataplane.StackPort
	meter     *flowlog.Meter  // of port; may be nil
	conns     *wire.Conntrack // of all the guest's endpoints
	pings     bool            // the guest pings every wire.NamedKeepAlive
	multicast bool
	serves    *servedPorts // of a direct instance, which may use no others; nil: it is none

	// The guest opened these connections before this session. endForbidden moves them from the first list to the second.
	opened, forbidden []firewall.Flow
	renewed           bool // the session has changed its invitation since the endpoint was opened

	unlimit   func()                  // lifts the limits of its invitation; nil: it has none
	unprotect map[string]func()       // lift the rules of replaced services, by their IDs
	standsFor *atomic.Pointer[string] // the name of one of those; nil: none
}

// fromGuest passes a super-packet to the port that has its source address. The switch keeps it on that
// port's network.
func (s *session) fromGuest(frame []byte, packets int) {
	src, _ := wire.Addrs(frame)
	switch ep := (*s.ports.Load())[src]; {
	case ep == nil || s.closed.Load() || ep.serves != nil && !ep.serves.isAnswer(frame):
		s.counters.Drop(wire.DropNoEndpoint, packets)
	case !allow(s.admission.Load().upload, frame):
		s.counters.Drop(wire.DropBandwidth, packets)
	default:
		s.conns.Sent(frame)
		ep.port.Inject([][]byte{frame})
	}
}

// toGuest takes a super-packet from the switch.
func (s *session) toGuest(frame []byte, packets int) {
	if s.passesToGuest(frame, packets) {
		s.link.Send([][]byte{frame})
	}
}

// Enqueue implements [dataplane.BatchReceiver].
func (s *session) Enqueue(frame []byte, packets int) (flush bool) {
	return s.passesToGuest(frame, packets) && s.link.Hold(frame)
}

// Flush implements [dataplane.BatchReceiver].
func (s *session) Flush() { s.link.Release() }

// passesToGuest counts a super-packet as dropped if it returns false.
func (s *session) passesToGuest(frame []byte, packets int) bool {
	s.conns.Received(frame)
	switch {
	case s.closed.Load():
		s.counters.Drop(wire.DropDisconnected, packets)
	case !allow(s.admission.Load().download, frame):
		s.counters.Drop(wire.DropBandwidth, packets)
	default:
		return true
	}
	return false
}

func allow(l *rate.Limiter, frame []byte) bool { return l == nil || l.AllowN(time.Now(), len(frame)) }

// attach opens an endpoint, or changes its names.
func (s *session) attach(req *wire.Attach) (*wire.Attached, error) {
	now := s.g.views.current()
	view := now.networks[req.Network]
	if view == nil || !slices.Contains(s.inv().Networks, view.network.Name) {
		return nil, notFound("the network does not exist, or invitation %s does not have it", s.inv().Name)
	}
	if len(req.Endpoint) > maxKey || !keyRE.MatchString(req.Endpoint) {
		return nil, invalid("invalid key of an endpoint")
	}
	// A refusal would tell which names exist.
	unnamed := s.inv().limited() && len(req.Names) > 0
	if unnamed {
		req.Names = nil
	}
	if err := s.checkNames(now, view, req.Names); err != nil {
		return nil, err
	}
	ep := s.endpoints[req.Endpoint]
	if ep == nil {
		l, err := s.lease(req, view)
		if err != nil {
			return nil, err
		}
		if ep, err = s.openEndpoint(req, l, view); err != nil {
			return nil, err
		}
	}
	if ep.network.ID != req.Network {
		return nil, invalid("the endpoint is on another network")
	}
	ep.record.TaskAliases = req.Names
	ep.pings = req.Pings && len(req.Names) > 0
	if err := s.g.cfg.Networks.AddEndpoint(ep.network.ID, ep.record); err != nil {
		s.closeEndpoint(ep)
		return nil, err
	}
	return &wire.Attached{Addr: ep.addr, Unnamed: unnamed}, nil
}

// checkNames refuses the names of services, on any network. The resolver ranks a guest's names last, but
// Docker's nodes do not, and a name is free while its task restarts.
func (s *session) checkNames(now *swarmView, view *view, names []string) error {
	if len(names) > wire.MaxNames || len(strings.Join(names, "")) > maxNameBytes {
		return invalid("an endpoint of a guest can have at most %d names, with %d bytes in total", wire.MaxNames, maxNameBytes)
	}
	for _, name := range names {
		if len(name) > maxLabel || !labelRE.MatchString(name) {
			return invalid("invalid name %q: a guest's names have 1 to 63 characters from [a-zA-Z0-9_-], and no dots", name)
		}
		if now.isServiceName(name) {
			return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("the name %s belongs to a service: choose another, or take the service's place with --replace", name))
		}
	}
	if len(names) == 0 {
		return nil
	}
	own := s.g.registry.addrsOf(s.guestID)
	for addr, other := range view.endpoints.All() {
		for _, name := range names {
			same := func(s string) bool { return strings.EqualFold(s, name) }
			taken := same(other.Name) || slices.ContainsFunc(other.TaskAliases, same)
			if taken && !slices.Contains(own, addr) {
				return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("the name %s is in use on network %s: choose another", name, view.network.Name))
			}
		}
	}
	return nil
}

// lease returns the address of an endpoint: the one that it has from any manager, or a new one.
func (s *session) lease(req *wire.Attach, view *view) (model.Lease, error) {
	name, registry := endpointPrefix+s.guestID+"-"+req.Endpoint, s.g.registry
	allocated := func() bool { l := registry.leaseByName(name); return l != nil && l.Addrs != nil }
	if req.Resume {
		ctx, cancel := context.WithTimeout(s.ctx, followerLag)
		defer cancel()
		if err := registry.waitFor(ctx, allocated); err != nil {
			return model.Lease{}, notFound("the guest was away for so long that its address on network %s was released: start the program again", view.network.Name)
		}
	}
	if !allocated() {
		if len(registry.leasesOf(s.guestID)) >= wire.MaxEndpoints {
			return model.Lease{}, refusal(wire.CodeDenied, "a guest can have at most %d addresses", wire.MaxEndpoints)
		}
		if _, err := s.g.createLease(s.ctx, name, holder{Guest: s.guestID, Endpoint: req.Endpoint}, []model.Network{view.network}, s); err != nil {
			return model.Lease{}, err
		}
	}
	l := registry.leaseByName(name)
	if l == nil || !l.Addrs[req.Network].IsValid() {
		return model.Lease{}, invalid("the endpoint is on another network")
	}
	return l.Lease, nil
}

func (s *session) openEndpoint(req *wire.Attach, l model.Lease, view *view) (ep *endpoint, err error) {
	key, addr := req.Endpoint, l.Addrs[view.network.ID]
	ep = &endpoint{guestID: s.guestID, conns: s.conns, key: key, standsFor: new(atomic.Pointer[string]), leaseID: l.ID, addr: addr, network: view.network, record: directory.Endpoint{
		ID: s.g.endpointID(l, view.network), Name: hostLabel(s.name) + "." + key + directory.GuestSuffix, Addr: addr.Addr(), MAC: encap.EndpointMAC(addr.Addr()),
	}}
	s.guard(ep)
	ep.meter = s.g.cfg.Networks.Meter(view.network.ID, addr.Addr(), s.ownerOf(ep))
	cfg := dataplane.StackPortConfig{Meter: ep.meter, Deliver: s.toGuest, Batch: s}
	if ep.multicast = req.Multicast && !s.inv().limited(); ep.multicast { // groups would let it hear services that its invitation does not name
		m := groupMember{s, addr.Addr()}
		cfg.Multicast, cfg.Deliver, cfg.Batch = true, m.deliver, m
	}
	if ep.port, err = s.g.openPort(view.network, &ep.record, cfg); err != nil {
		ep.unguard()
		return nil, err
	}
	s.g.parking.remove(ep.place())
	s.endpoints[key] = ep
	s.indexPorts()
	return ep, nil
}

// endpointID returns a new ID for a lease's endpoint on a network. It takes the address over from any other manager.
func (g *Gateway) endpointID(l model.Lease, n model.Network) string {
	previous := ""
	if ep := g.announcedAt(n.ID, l.Addrs[n.ID].Addr()); ep != nil {
		previous = ep.ID
	}
	return directory.MovingID(fmt.Sprint(l.ID, "-", n.VNI), previous, time.Now())
}

// announcedAt returns the endpoint that gossip has at an address, or nil.
func (g *Gateway) announcedAt(networkID string, addr netip.Addr) *directory.Endpoint {
	if snap := g.cfg.Store.Load(networkID); snap != nil {
		return snap.Endpoints.At(addr)
	}
	return nil
}

// ownerOf returns how the flow log names an endpoint.
func (s *session) ownerOf(ep *endpoint) *flowlog.Owner {
	party := flowlog.Party{Kind: flowlog.Guest, Name: hostLabel(s.name)}
	return &flowlog.Owner{Probes: &s.probes, Identity: func() flowlog.Identity {
		if service := ep.standsFor.Load(); service != nil {
			return flowlog.Identity{Party: party, Source: flowlog.ServiceIdentity(*service).Source}
		}
		return flowlog.Identity{Party: party, Source: "invite:" + s.inv().Name}
	}}
}

// hostLabel makes a DNS label of a host name.
func hostLabel(name string) string {
	label := strings.Trim(notHost.ReplaceAllString(name, "-"), "-")
	if label == "" || strings.EqualFold(label, "tasks") || strings.EqualFold(label, "members") {
		return "host"
	}
	return label[:min(len(label), maxLabel)]
}

// openPort adds a port for an endpoint to the switch. It completes cfg from the endpoint, and takes over its
// meter even if it fails. The caller must call closePort.
func (g *Gateway) openPort(network model.Network, ep *directory.Endpoint, cfg dataplane.StackPortConfig) (*dataplane.StackPort, error) {
	snap, err := g.cfg.Networks.Acquire(network)
	if err != nil {
		cfg.Meter.Close()
		return nil, err
	}
	cfg.NetworkID, cfg.MTU = network.ID, snap.MTU
	cfg.EndpointID, cfg.Name = ep.ID, ep.Name
	cfg.MAC, cfg.Addrs = ep.MAC, []netip.Addr{ep.Addr}
	port, err := g.cfg.Networks.Switch().AddStackPort(cfg)
	if err != nil {
		cfg.Meter.Close()
		g.cfg.Networks.Release(network.ID)
	}
	return port, err
}

// withdraw takes an endpoint out of gossip, if it is there.
func (g *Gateway) withdraw(networkID string, ep *directory.Endpoint) {
	if err := g.cfg.Networks.RemoveEndpoint(networkID, ep.ID); err != nil {
		g.log.Debug("cannot withdraw an endpoint", "endpoint", ep.Name, "error", err)
	}
}

func (g *Gateway) closePort(networkID string, port *dataplane.StackPort) {
	_ = port.Close() // only devices can fail
	g.cfg.Networks.Release(networkID)
}

func (s *session) indexPorts() {
	ports := make(map[netip.Addr]*endpoint, len(s.endpoints))
	for _, ep := range s.endpoints {
		ports[ep.addr.Addr()] = ep
	}
	for _, r := range s.replacements {
		for _, ep := range r.directEndpoints() {
			ports[ep.addr.Addr()] = ep
		}
	}
	s.ports.Store(&ports)
}

// closeEndpoint takes an endpoint off its network. It keeps its address.
func (s *session) closeEndpoint(ep *endpoint) {
	for service, r := range s.replacements {
		if r.target == ep.addr.Addr() {
			s.restore(service)
		}
	}
	delete(s.endpoints, ep.key)
	s.indexPorts()
	s.g.withdraw(ep.network.ID, &ep.record)
	s.g.closePort(ep.network.ID, ep.port)
	ep.unguard()
}

// detach closes an endpoint and releases its address.
func (s *session) detach(key string) {
	if ep := s.endpoints[key]; ep != nil {
		ep.resetLeftovers()
		s.closeEndpoint(ep)
	}
	if l := s.g.registry.leaseByName(endpointPrefix + s.guestID + "-" + key); l != nil {
		s.g.removeLease(s.g.ctx, l.ID)
	}
}

// whyLost returns why an endpoint cannot stay, or "".
func (s *session) whyLost(ep *endpoint, now *swarmView) string {
	if now.networks[ep.network.ID] == nil || s.g.registry.leaseByID(ep.leaseID) == nil {
		return fmt.Sprintf("network %s was removed, or the guest's address on it was released", ep.network.Name)
	}
	switch inv := s.inv(); {
	case !slices.Contains(inv.Networks, ep.network.Name):
		return fmt.Sprintf("invitation %s is not for network %s", inv.Name, ep.network.Name)
	case inv.limited() && (ep.multicast || len(ep.record.TaskAliases) > 0):
		return fmt.Sprintf("invitation %s has --allow, so its guests can have no names and no multicast", inv.Name)
	}
	for _, name := range ep.record.TaskAliases {
		if now.isServiceName(name) {
			return fmt.Sprintf("a new service has the name %s: choose another", name)
		}
	}
	return ""
}
