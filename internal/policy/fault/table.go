package fault

import (
	"math/bits"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// maxFragmented limits the fragmented datagrams whose ports a table remembers. The fragments of a datagram arrive close
// together, so a full table is simply cleared.
const maxFragmented = 256

// A Balancer is the load balancer of a network. See *netstack.Balancer for the method's documentation.
type Balancer interface {
	BackendOf(protocol uint8, client, vip netip.AddrPort, opens bool) netip.Addr
}

// A Sandbox is the task, command or container behind a port of the switch. Its methods must not wait for the switch.
type Sandbox interface {
	// Names returns its present names.
	Names() Names
	// LookedUp reports whether the sandbox has resolved a name that match accepts to addr.
	LookedUp(addr netip.Addr, match func(name string) bool) bool
	// Connections returns its open flows, as its sockets see them.
	Connections() []flowtrack.Flow
}

// A Table knows which faults lie between the addresses of one version of a network. It is safe for concurrent use.
type Table struct {
	faults    []*Fault
	members   map[netip.Addr]member // only those at an end, and the VIPs of their services
	isGateway bool                  // all other addresses are hosts outside

	mu         sync.Mutex
	fragmented map[flowtrack.Key]flow // by datagram
}

// A member is an endpoint, an outside host or a VIP. A VIP belongs to an end if all its backends do.
type member struct {
	addr    netip.Addr // for a VIP: the address of its only backend, or zero
	name    string     // empty for a host
	at      [][2]End   // by fault and end: the targets that match the member; nil: none
	sandbox Sandbox    // nil on other nodes
	isVIP   bool
	isHost  bool
}

// A flow has the ends of a packet. Ports are 0 if it has none.
type flow struct {
	protocol uint8
	src, dst netip.AddrPort
}

func newTable(faults []*Fault) *Table {
	return &Table{faults: faults, members: make(map[netip.Addr]member), fragmented: make(map[flowtrack.Key]flow)}
}

// NewTable returns the table for at most [Max] faults, or nil if none of them has an end on the network. ports has the names of this
// node's endpoints, which may send before they appear in the snapshot. sandboxes has the sandboxes of those endpoints.
func NewTable(faults []*Fault, snap *directory.Snapshot, ports map[netip.Addr]Names, sandboxes map[netip.Addr]Sandbox) *Table {
	t := newTable(faults)
	for addr, ep := range snap.Endpoints.All() {
		if ep.Kind == directory.Task {
			t.add(addr, NamesOf(ep.Name, ServiceAt(ep)), sandboxes[addr])
		}
	}
	for addr, names := range ports {
		if snap.Endpoints.At(addr) == nil {
			t.add(addr, names, sandboxes[addr])
		}
	}
	if len(t.members) == 0 {
		return nil
	}
	for vip, s := range snap.VIPs.All() {
		t.addVIP(vip, s)
	}
	return t
}

// NewGatewayTable is [NewTable] for the gateway bridge. It has only the faults with a host outside.
func NewGatewayTable(faults []*Fault, sandboxes map[netip.Addr]Sandbox) *Table {
	t := newTable(slices.DeleteFunc(slices.Clone(faults), func(f *Fault) bool { return !f.Ends[1].HasHost() }))
	t.isGateway = true
	for addr, sandbox := range sandboxes {
		t.add(addr, sandbox.Names(), sandbox)
	}
	if len(t.members) == 0 {
		return nil
	}
	return t
}

func (t *Table) add(addr netip.Addr, names Names, sandbox Sandbox) {
	if !slices.ContainsFunc(t.faults, func(f *Fault) bool { return f.Matches(names) }) {
		return
	}
	m := member{addr: addr, name: names.short, sandbox: sandbox}
	for _, f := range t.faults {
		m.at = append(m.at, [2]End{f.Ends[0].matching(names), f.Ends[1].matching(names)})
	}
	t.members[addr] = m
}

func (t *Table) addVIP(vip netip.Addr, s *directory.Service) {
	isMember := func(ep *directory.Endpoint) bool { return t.members[ep.Addr].at != nil }
	if !slices.ContainsFunc(s.Backends, isMember) && !slices.ContainsFunc(s.Draining, isMember) { // draining backends keep their connections
		return
	}
	m := member{name: s.Name, isVIP: true}
	if len(s.Backends) > 0 {
		m.at = slices.Clone(t.members[s.Backends[0].Addr].at)
	}
	for _, ep := range s.Backends {
		backend := t.members[ep.Addr]
		for i := range m.at {
			for end := range m.at[i] {
				if len(backend.targets(i, end)) == 0 {
					m.at[i][end] = nil
				}
			}
		}
	}
	if len(s.Backends) == 1 {
		m.addr = s.Backends[0].Addr
	}
	t.members[vip] = m
}

// targets returns the targets at one end of fault i that match the member.
func (m *member) targets(i, end int) End {
	if m.at == nil {
		return nil
	}
	return m.at[i][end]
}

// membersAt returns the members at the two addresses of a packet. ok is false if no fault can apply to it.
func (t *Table) membersAt(from, to netip.Addr) (src, dst member, ok bool) {
	src, srcOK := t.members[from]
	dst, dstOK := t.members[to]
	switch {
	case !t.isGateway:
		return src, dst, srcOK && dstOK
	case srcOK:
		return src, member{addr: to, isHost: true}, true
	}
	return member{addr: from, isHost: true}, dst, dstOK
}

// Has reports whether an endpoint is at an end of a fault.
func (t *Table) Has(addr netip.Addr) bool { return t.members[addr].at != nil }

// Between returns the faults on either direction of a flow between two endpoints. t may be nil.
func (t *Table) Between(protocol uint8, client, server netip.AddrPort) (faults []*Fault) {
	if t == nil {
		return nil
	}
	a, b, ok := t.membersAt(client.Addr(), server.Addr())
	if !ok {
		return nil
	}
	both := t.match(flow{protocol, client, server}, &a, &b) | t.match(flow{protocol, server, client}, &b, &a)
	return slices.Collect(Line{table: t, faults: both}.all)
}

// match returns a bit for each fault that applies to a packet.
func (t *Table) match(f flow, src, dst *member) (faults uint64) {
	if src.addr == dst.addr {
		return 0 // a task sends to itself
	}
	back := flow{f.protocol, f.dst, f.src}
	for i, fault := range t.faults {
		if t.leadsForth(i, f, src, dst) || !fault.OneWay && t.leadsForth(i, back, dst, src) {
			faults |= 1 << i
		}
	}
	return faults
}

// leadsForth reports whether a packet goes from the first end of fault i to the second.
func (t *Table) leadsForth(i int, f flow, src, dst *member) bool {
	if !slices.ContainsFunc(src.targets(i, 0), func(from Target) bool { return from.hasPort(f.protocol, f.src.Port()) }) {
		return false
	}
	if !dst.isHost {
		return slices.ContainsFunc(dst.targets(i, 1), func(to Target) bool { return to.hasPort(f.protocol, f.dst.Port()) })
	}
	return slices.ContainsFunc(t.faults[i].Ends[1], func(to Target) bool {
		return to.hasPort(f.protocol, f.dst.Port()) && to.hasAddr(dst.addr, src.sandbox)
	})
}

// A Line is the set of faults that apply to one packet.
type Line struct {
	table  *Table
	pair   pair
	faults uint64 // bit i is set for fault i
}

// all yields the line's faults.
func (l Line) all(yield func(*Fault) bool) {
	for rest := l.faults; rest != 0; rest &= rest - 1 {
		if !yield(l.table.faults[bits.TrailingZeros64(rest)]) {
			return
		}
	}
}

// LineOf returns the line of a packet after NAT. ok is false if no fault applies. balancer may be nil.
func (t *Table) LineOf(ip encap.IP, balancer Balancer) (l Line, ok bool) {
	src, dst, ok := t.membersAt(ip.Src(), ip.Dst())
	if !ok {
		return l, false
	}
	p := flowtrack.Parsed{IP: ip}
	f := t.flowOf(&p)
	switch {
	case balancer == nil, f.src.Port() == 0:
	case dst.isVIP:
		isUDP := p.Protocol == encap.ProtocolUDP
		isSYN := p.Protocol == encap.ProtocolTCP && p.HasPorts() && p.IsSYN()
		dst = t.behind(dst, balancer.BackendOf(f.protocol, f.src, f.dst, isUDP || isSYN))
	case src.isVIP:
		src = t.behind(src, balancer.BackendOf(f.protocol, f.dst, f.src, false))
	}
	if l.faults = t.match(f, &src, &dst); l.faults == 0 {
		return l, false
	}
	l.table, l.pair = t, pair{src.lineName(), dst.lineName()}
	return l, true
}

// LineBetween is like LineOf for a packet that travels between the endpoints from and to, but carries other addresses: a
// packet from or to a router, or a copy of a multicast packet. The packet may be truncated. Faults with outside hosts
// apply too, for the addresses that isOutside accepts. isOutside may be nil.
func (t *Table) LineBetween(ip encap.IP, from, to netip.Addr, isOutside func(netip.Addr) bool) (l Line, ok bool) {
	src, dst := t.members[from], t.members[to]
	if src.at == nil && dst.at == nil {
		return l, false
	}
	f := t.flowOf(&flowtrack.Parsed{IP: ip})
	add := func(a, b *member) {
		if faults := t.match(f, a, b); faults != 0 {
			l = Line{table: t, pair: pair{a.lineName(), b.lineName()}, faults: l.faults | faults}
		}
	}
	if isOutside != nil && ip.Dst() != to && isOutside(ip.Dst()) {
		add(&src, &member{addr: ip.Dst(), isHost: true})
	}
	if isOutside != nil && ip.Src() != from && isOutside(ip.Src()) {
		add(&member{addr: ip.Src(), isHost: true}, &dst)
	}
	add(&src, &dst)
	return l, l.faults != 0
}

// Cuts reports whether a fault cuts all packets from one endpoint to another. t may be nil.
func (t *Table) Cuts(from, to netip.Addr) bool {
	if t == nil {
		return false
	}
	src, dst := t.members[from], t.members[to]
	for f := range (Line{table: t, faults: t.match(flow{}, &src, &dst)}).all {
		if f.Cut {
			return true
		}
	}
	return false
}

// lineName returns the member's half of a [pair].
func (m *member) lineName() string {
	if m.isHost {
		return m.addr.String()
	}
	return m.name
}

// behind returns the member for the backend of a proxied flow, or vip if the flow has no backend.
func (t *Table) behind(vip member, backend netip.Addr) member {
	if !backend.IsValid() {
		return vip
	}
	return t.members[backend]
}

// flowOf returns the source and destination of a packet. An ICMP error counts as an answer to the packet that it quotes. A
// later fragment gets the ports of the first fragment.
func (t *Table) flowOf(p *flowtrack.Parsed) flow {
	var k flowtrack.Key
	if quoted, ok := p.Quoted(); ok {
		k.SetPacket(&quoted, flowtrack.In)
	} else {
		k.SetPacket(p, flowtrack.Out)
	}
	f := flow{k.Protocol, k.Local(), k.Remote()}
	if !p.IsFragment() {
		return f
	}
	datagram, _ := p.DatagramKey() // without an IP ID, all datagrams between these addresses share a key
	t.mu.Lock()
	defer t.mu.Unlock()
	if first, ok := t.fragmented[datagram]; ok && p.FragmentOffset != 0 {
		return first
	}
	if len(t.fragmented) == maxFragmented {
		clear(t.fragmented)
	}
	t.fragmented[datagram] = f
	return f
}

// Resets reports whether the line refuses packets. A cut takes precedence over a reset, because no answer passes a cut.
func (l Line) Resets() (resets bool) {
	for f := range l.all {
		if f.Cut {
			return false
		}
		resets = resets || f.Reset
	}
	return resets
}

// CountRefused counts packets that a line has refused.
func (l Line) CountRefused(packets int) {
	for f := range l.all {
		f.packets.Add(uint64(packets))
		if f.Reset {
			f.dropped.Add(uint64(packets))
		}
	}
}

// Send decides the fates of the segments of one super-packet. Faults add up: each may drop a segment, and adds its
// own wait. Send returns the fault that holds the segments longest.
func (l Line) Send(segments []Fate, now time.Time) (slowest *Fault) {
	longest := time.Duration(-1)
	for f := range l.all {
		if wait := f.apply(l.pair, segments, now); wait > longest {
			slowest, longest = f, wait
		}
	}
	return slowest
}
