package nat

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/nat/relay"
)

const (
	tick = 100 * time.Millisecond
	// maxEvents limits the messages that wait for Run.
	maxEvents = 1024
	// probeLen is the size of a ping that proves a path: that of the largest packet.
	probeLen = encap.DefaultEncryptedMTU + encap.EthernetHeaderLen
	// seenFor is how long an address that others saw is a candidate.
	seenFor = 30 * time.Second
)

// A Switch carries the packets of nodes behind NAT; see package dataplane.
type Switch interface {
	SetDirect(vtep netip.Addr, to netip.AddrPort)
	SendMessage(vtep netip.Addr, to netip.AddrPort, message []byte) bool
	ReceiveRelayed(vtep netip.Addr, datagram []byte)
	Exchanged(vtep netip.Addr) (packets uint64, session bool)
	Indexes(vtep netip.Addr) []uint32
	SetRelay(vtep netip.Addr, to netip.AddrPort, indexes []uint32)
	Forward(from netip.AddrPort, index uint32, to netip.Addr) bool
}

// A Relay carries packets while there is no direct path; see package relay.
type Relay interface {
	Send(to netip.Addr, kind relay.Kind, b []byte) bool
	Accept(conn net.Conn)
	Reaches(to netip.Addr) (by netip.Addr, rtt time.Duration, ok bool)
}

// Config configures a [Traversal]. Self, Data and Gossip are required.
type Config struct {
	Self netip.Addr // this node's address in gossip
	// Data is the address and port of its data socket. If the address is a wildcard, see
	// [Traversal.SetLocalAddrs]. If the port is 0, [Traversal.Connect] asks the switch.
	Data netip.AddrPort
	// PeerPort is the swarm's data port, on which nodes with real addresses listen. 0: that of Data.
	PeerPort uint16
	Gossip   func(from netip.Addr, packet []byte)
	// NoRelay refuses to forward datagrams of other nodes.
	NoRelay bool
	Log     *slog.Logger
}

// A Traversal finds a path to each node that NAT separates from this one, and keeps it. It is safe
// for concurrent use.
type Traversal struct {
	cfg    Config
	sw     Switch
	relay  Relay
	peers  sync.Map // *peer by VTEP address
	events chan event
	wanted chan []netip.Addr
	moved  chan struct{}

	mu     sync.Mutex
	mapped netip.AddrPort // by the router, for the data port
	seen   []sighting     // of the data port, newest first
	local  []netip.Addr
	hints  map[netip.Addr][]netip.Addr
}

// A sighting is the address and port of this node's data port in the eyes of another node.
type sighting struct {
	by   netip.Addr
	addr netip.AddrPort
	at   time.Time
}

// An event is a message of another node, or its new address if b is nil.
type event struct {
	vtep netip.Addr
	from netip.AddrPort
	b    []byte
}

// New returns a traversal that waits for [Traversal.Connect] and [Traversal.Run].
func New(cfg Config) *Traversal {
	cfg.PeerPort = cmp.Or(cfg.PeerPort, cfg.Data.Port())
	return &Traversal{cfg: cfg, moved: make(chan struct{}, 1), events: make(chan event, maxEvents), wanted: make(chan []netip.Addr, 1)}
}

// Connect sets the parts that carry the packets. Call it before they run.
func (t *Traversal) Connect(sw Switch, r Relay) {
	t.sw, t.relay = sw, r
	if bound, ok := sw.(interface{ UnderlayAddr() netip.AddrPort }); ok && t.cfg.Data.Port() == 0 {
		t.cfg.Data = bound.UnderlayAddr()
	}
}

// SetLocalAddrs sets the machine's addresses of both families, the best first. They are candidates
// if the data socket is bound to a wildcard.
func (t *Traversal) SetLocalAddrs(addrs []netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.local = slices.Clone(addrs)
}

// SetHints sets, by VTEP, the IP addresses at which TCP has reached nodes. With the swarm's data
// port they are candidates of these nodes.
func (t *Traversal) SetHints(hints map[netip.Addr][]netip.Addr) {
	own := make(map[netip.Addr][]netip.Addr, len(hints))
	for vtep, addrs := range hints {
		own[vtep] = slices.Clone(addrs)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.hints = own
}

// NetworkChanged reports that links or routes have changed, or that the machine has slept. The
// traversal forgets its reflexive addresses and checks the paths in use at once. It never blocks.
func (t *Traversal) NetworkChanged() {
	t.mu.Lock()
	t.seen = nil
	t.mu.Unlock()
	select {
	case t.moved <- struct{}{}:
	default:
	}
}

// Crosses reports whether NAT lies between this node and the one with an address in gossip.
func (t *Traversal) Crosses(addr netip.Addr) bool {
	return addr != t.cfg.Self && (encap.IsNodeAddr(addr) || encap.IsNodeAddr(t.cfg.Self) && addr.IsValid())
}

// Relay sends a sealed datagram by a relay.
func (t *Traversal) Relay(vtep netip.Addr, datagram []byte) bool {
	return t.relay.Send(vtep, relay.Sealed, datagram)
}

// Send sends a packet of gossip, directly if possible.
func (t *Traversal) Send(to netip.Addr, packet []byte) {
	if p, ok := t.peers.Load(to); ok {
		if direct := p.(*peer).direct.Load(); direct != nil && t.sw.SendMessage(to, direct.to, append([]byte{kindGossip}, packet...)) {
			return
		}
	}
	t.relay.Send(to, relay.Gossip, packet)
}

// A Path describes how packets reach a node.
type Path struct {
	Direct netip.AddrPort // where they go; not valid: to a relay
	Relay  netip.Addr     // not valid: no relay reaches the node either
	RTT    time.Duration  // to the node, or to the relay
}

// Path returns the present path to a node. It reports false if no NAT lies between.
func (t *Traversal) Path(vtep netip.Addr) (path Path, ok bool) {
	if !t.Crosses(vtep) {
		return path, false
	}
	if p, ok := t.peers.Load(vtep); ok {
		if direct := p.(*peer).direct.Load(); direct != nil {
			return Path{Direct: direct.to, RTT: direct.rtt}, true
		}
	}
	if by, rtt, ok := t.relay.Reaches(vtep); ok {
		path.Relay, path.RTT = by, rtt
	}
	return path, true
}

// AcceptTLS takes a connection of another node to the gossip port.
func (t *Traversal) AcceptTLS(conn net.Conn) { t.relay.Accept(conn) }

// Receive takes a packet that came by a relay. It is [relay.Config].Receive.
func (t *Traversal) Receive(from netip.Addr, kind relay.Kind, b []byte) {
	switch kind {
	case relay.Sealed:
		if t.Crosses(from) {
			t.sw.ReceiveRelayed(from, b)
		}
	case relay.Gossip:
		t.cfg.Gossip(from, b)
	case relay.Path: // candidates are sealed
	}
}

// Heard implements [dataplane.Traversal].
func (t *Traversal) Heard(vtep netip.Addr, from netip.AddrPort) {
	t.queue(event{vtep: vtep, from: from})
}

// Message implements [dataplane.Traversal].
func (t *Traversal) Message(vtep netip.Addr, from netip.AddrPort, b []byte) {
	if len(b) > 0 {
		t.queue(event{vtep: vtep, from: from, b: slices.Clone(b)})
	}
}

// queue leaves an event to Run. A lost one is repeated by its sender.
func (t *Traversal) queue(e event) {
	select {
	case t.events <- e:
	default:
	}
}

// SetPeers names the nodes to have paths to, by their addresses in gossip. It never blocks; a
// later call replaces an earlier one.
func (t *Traversal) SetPeers(vteps []netip.Addr) {
	vteps = slices.DeleteFunc(slices.Clone(vteps), func(a netip.Addr) bool { return !t.Crosses(a) })
	select {
	case <-t.wanted:
	default:
	}
	t.wanted <- vteps
}

// SetMapped sets the address and port that the router maps to the data port; see package portmap.
func (t *Traversal) SetMapped(external netip.AddrPort) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mapped = external
}

// Run finds and keeps paths until ctx ends.
func (t *Traversal) Run(ctx context.Context) error {
	var ticks <-chan time.Time // nil while there are no peers
	ticker := time.NewTicker(tick)
	ticker.Stop()
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case vteps := <-t.wanted:
			t.setPeers(vteps)
			switch {
			case len(vteps) == 0:
				ticker.Stop()
				ticks = nil
			case ticks == nil:
				ticker.Reset(tick)
				ticks = ticker.C
			}
		case <-t.moved:
			t.peers.Range(func(_, v any) bool {
				p := v.(*peer)
				p.searches, p.search = 0, time.Time{}
				for _, r := range p.routes {
					r.pinged = time.Time{}
				}
				return true
			})
		case e := <-t.events:
			if p, ok := t.peers.Load(e.vtep); ok {
				t.handle(p.(*peer), e, time.Now())
			} // else gossip will name it soon, and the peer repeats its message
		case now := <-ticks:
			t.peers.Range(func(_, p any) bool {
				t.check(p.(*peer), now)
				return true
			})
		}
	}
}

func (t *Traversal) setPeers(vteps []netip.Addr) {
	for _, a := range vteps {
		t.peers.LoadOrStore(a, &peer{vtep: a})
	}
	t.peers.Range(func(a, _ any) bool {
		if !slices.Contains(vteps, a.(netip.Addr)) {
			t.peers.Delete(a)
			t.sw.SetDirect(a.(netip.Addr), netip.AddrPort{})
		}
		return true
	})
}

// check does what is due for a peer: it searches for a direct path, keeps the present one open,
// and leaves it when answers stop.
func (t *Traversal) check(p *peer, now time.Time) {
	packets, session := t.sw.Exchanged(p.vtep)
	if packets != p.packets {
		if now.Sub(p.active) > activeTime {
			p.searches, p.search = 0, now // somebody waits for a better path
		}
		p.packets, p.active = packets, now
	}
	if !session {
		return
	}
	every := idlePing
	if now.Sub(p.active) < activeTime {
		every = activePing
	}
	for _, r := range p.routes {
		if r.answered.IsZero() {
			continue // tried by searches only
		}
		wait := every
		if direct := p.direct.Load(); direct == nil || direct.to != r.to {
			wait = idlePing
		}
		if !r.waits.IsZero() {
			wait = min(wait, activePing) // be sure soon
		}
		if now.Sub(r.pinged) >= wait {
			t.ping(p, r, 0, now)
		}
	}
	t.choose(p, now)
	t.forwardBy(p, now)
	if p.direct.Load() == nil && !now.Before(p.search) {
		t.searchFor(p, now)
	}
}

// choose makes packets go by the best path.
func (t *Traversal) choose(p *peer, now time.Time) {
	best, current := p.best(now), p.direct.Load()
	switch {
	case best == nil && current == nil:
	case best != nil && current != nil && best.to == current.to:
		if best.rtt != current.rtt {
			p.direct.Store(&directPath{to: best.to, rtt: best.rtt})
		}
	case best == nil:
		p.direct.Store(nil)
		t.sw.SetDirect(p.vtep, netip.AddrPort{})
		p.searches, p.search = 0, now
		t.cfg.Log.Debug("direct path lost: packets go by a relay", "peer", p.vtep, "was", current.to)
	default:
		p.direct.Store(&directPath{to: best.to, rtt: best.rtt})
		p.searches = 0
		t.sw.SetDirect(p.vtep, best.to)
		t.cfg.Log.Debug("direct path found", "peer", p.vtep, "address", best.to, "rtt", best.rtt)
	}
}

// searchFor sends this node's candidates to a peer, and pings to the peer's.
func (t *Traversal) searchFor(p *peer, now time.Time) {
	p.searches++
	delay := searchDelay
	if n := p.searches - firstSearches; n > 0 {
		delay = min(searchDelay<<min(n, 8), maxDelay)
	}
	p.search = now.Add(delay)
	t.call(p, now)
	t.probe(p, now)
}

// call sends this node's candidates by a relay. A reachable node needs none: the other one knows
// its address, and begins.
func (t *Traversal) call(p *peer, now time.Time) {
	p.called = now
	t.sw.SendMessage(p.vtep, netip.AddrPort{}, putCall(t.Candidates()))
}

// probe sends a ping of full size to each address that the peer may have.
func (t *Traversal) probe(p *peer, now time.Time) {
	for _, to := range t.targets(p) {
		if r := p.route(to, now); r != nil && !r.works(now) {
			t.ping(p, r, probeLen, now)
		}
	}
}

// targets returns the addresses at which a peer may be reached.
func (t *Traversal) targets(p *peer) []netip.AddrPort {
	if encap.IsNodeAddr(p.vtep) {
		return p.candidates
	}
	list := []netip.AddrPort{netip.AddrPortFrom(p.vtep, t.cfg.PeerPort)}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, a := range t.hints[p.vtep] {
		list = append(list, netip.AddrPortFrom(a.Unmap(), t.cfg.PeerPort))
	}
	list = append(list, p.candidates...)
	slices.SortFunc(list, netip.AddrPort.Compare)
	return slices.Compact(list)
}

// ping sends a ping of a size, without the headers.
func (t *Traversal) ping(p *peer, r *route, size int, now time.Time) {
	var id [idLen]byte
	_, _ = rand.Read(id[:]) // never fails (crypto/rand)
	for id, at := range r.pings {
		if now.Sub(at) > 2*answerTime {
			delete(r.pings, id)
		}
	}
	n := binary.BigEndian.Uint64(id[:])
	r.pings[n], r.pinged = now, now
	if r.waits.IsZero() {
		r.waits = now
	}
	t.sw.SendMessage(p.vtep, r.to, putPing(n, size))
}

// handle handles an event of a peer.
func (t *Traversal) handle(p *peer, e event, now time.Time) {
	if e.b == nil {
		// The peer has a new address, or its router gave it a new port. Its datagrams came
		// through, so answers very likely do as well.
		if r := p.route(e.from, now); r != nil && now.Sub(r.pinged) > activePing {
			t.ping(p, r, probeLen, now)
		}
		return
	}
	switch body := e.b[1:]; {
	case e.b[0] == kindPing && len(body) >= idLen:
		t.sw.SendMessage(p.vtep, e.from, putPong(body, e.from))
	case e.b[0] == kindPong && len(body) == idLen+addrPortLen:
		t.pong(p, binary.BigEndian.Uint64(body), parseAddrPort(body[idLen:]), now)
	case e.b[0] == kindCall:
		p.candidates = parseCall(body)
		t.probe(p, now)
		if p.direct.Load() == nil && now.Sub(p.called) > searchDelay/2 {
			t.call(p, now)
		}
	case e.b[0] == kindGossip:
		t.cfg.Gossip(p.vtep, body)
	case e.b[0] == kindForward:
		t.forwardFor(p, e.from, body)
	case e.b[0] == kindForwards:
		t.forwards(p, body)
	}
}

// pong records the answer to a ping. seen is where this node's ping came from.
func (t *Traversal) pong(p *peer, id uint64, seen netip.AddrPort, now time.Time) {
	i := slices.IndexFunc(p.routes, func(r *route) bool { _, sent := r.pings[id]; return sent })
	if i < 0 {
		return
	}
	r := p.routes[i]
	rtt := now.Sub(r.pings[id])
	delete(r.pings, id)
	if r.answered.IsZero() || rtt < r.rtt {
		r.rtt = rtt
	}
	r.rtt += (rtt - r.rtt) / 8
	r.answered, r.waits = now, time.Time{}
	if !encap.IsNodeAddr(p.vtep) && seen.IsValid() {
		t.sawSelf(p.vtep, seen, now)
	}
	t.choose(p, now)
}

// sawSelf records what a reachable node says about this node's address.
func (t *Traversal) sawSelf(by netip.Addr, addr netip.AddrPort, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seen = slices.DeleteFunc(t.seen, func(s sighting) bool { return s.by == by || now.Sub(s.at) > seenFor })
	t.seen = slices.Insert(t.seen, 0, sighting{by: by, addr: addr, at: now})
	t.seen = t.seen[:min(len(t.seen), maxCandidates)]
}

// Candidates returns the addresses and ports at which this node may be reached.
func (t *Traversal) Candidates() []netip.AddrPort {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := []netip.AddrPort{t.cfg.Data}
	if t.cfg.Data.Addr().IsUnspecified() {
		list = nil
		for _, a := range t.local[:min(len(t.local), maxCandidates-3)] {
			list = append(list, netip.AddrPortFrom(a, t.cfg.Data.Port()))
		}
	}
	if t.mapped.IsValid() {
		list = append(list, t.mapped)
	}
	for _, s := range t.seen {
		if !slices.Contains(list, s.addr) && len(list) < maxCandidates {
			list = append(list, s.addr)
		}
	}
	return list
}
