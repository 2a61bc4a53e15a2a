package fault

import (
	"math/bits"
	"net/netip"
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// maxFragmented limits the fragmented datagrams whose ports a table remembers. Their fragments follow each other
// closely, so a full table forgets all.
const maxFragmented = 256

// A Balancer is the load balancer of a network: *netstack.Balancer, which documents the method.
type Balancer interface {
	BackendOf(protocol uint8, client, vip netip.AddrPort, opens bool) netip.Addr
}

// A Table knows which faults lie between the addresses of one version of a network. It is safe for concurrent use.
type Table struct {
	faults  []*Fault
	members map[netip.Addr]member // only those at an end, and the VIPs of their services

	mu         sync.Mutex
	fragmented map[flowtrack.Key]flow // by datagram
}

// A member is an endpoint, or a VIP, which is at an end if all its backends are.
type member struct {
	addr  netip.Addr // of a VIP: that of its only backend, or zero
	name  string
	at    [2]uint64 // by end: bit i is set if it is at that end of fault i
	isVIP bool
}

// A flow has the ends of a packet. Ports are 0 if it has none.
type flow struct {
	protocol uint8
	src, dst netip.AddrPort
}

// NewTable returns the table of at most [Max] faults, or nil if they have no end on the network. ports has the names
// of this node's endpoints, which may send before the snapshot has them.
func NewTable(faults []*Fault, snap *directory.Snapshot, ports map[netip.Addr]string) *Table {
	t := &Table{faults: faults, members: make(map[netip.Addr]member), fragmented: make(map[flowtrack.Key]flow)}
	for addr, ep := range snap.Endpoints.All() {
		if ep.Kind == directory.Task {
			t.add(addr, NamesOf(ep.Name, ep.ServiceName))
		}
	}
	for addr, name := range ports {
		if snap.Endpoints.At(addr) == nil {
			t.add(addr, NamesOf(name, ""))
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

func (t *Table) add(addr netip.Addr, names Names) {
	m := member{addr: addr, name: names.short}
	for i, f := range t.faults {
		for end := range f.Ends {
			if f.Ends[end].Matches(names) {
				m.at[end] |= 1 << i
			}
		}
	}
	if m.at != [2]uint64{} {
		t.members[addr] = m
	}
}

func (t *Table) addVIP(vip netip.Addr, s *directory.Service) {
	m := member{name: s.Name, isVIP: true}
	if len(s.Backends) > 0 {
		m.at = t.members[s.Backends[0].Addr].at
	}
	concerned := false
	for _, ep := range s.Backends {
		backend, ok := t.members[ep.Addr]
		m.at[0] &= backend.at[0]
		m.at[1] &= backend.at[1]
		concerned = concerned || ok
	}
	for _, ep := range s.Draining { // they keep their connections
		_, ok := t.members[ep.Addr]
		concerned = concerned || ok
	}
	if len(s.Backends) == 1 {
		m.addr = s.Backends[0].Addr
	}
	if concerned {
		t.members[vip] = m
	}
}

// Between returns the faults on either direction of a flow between two endpoints. t may be nil.
func (t *Table) Between(protocol uint8, client, server netip.AddrPort) (faults []*Fault) {
	if t == nil {
		return nil
	}
	a, b := t.members[client.Addr()], t.members[server.Addr()]
	both := t.match(flow{protocol, client, server}, a, b) | t.match(flow{protocol, server, client}, b, a)
	for ; both != 0; both &= both - 1 {
		faults = append(faults, t.faults[bits.TrailingZeros64(both)])
	}
	return faults
}

// match returns a bit for each fault that applies to a packet.
func (t *Table) match(f flow, src, dst member) (faults uint64) {
	if src.addr == dst.addr {
		return 0 // a task's way to itself
	}
	forth, back := src.at[0]&dst.at[1], src.at[1]&dst.at[0]
	for rest := forth | back; rest != 0; rest &= rest - 1 {
		bit := rest & -rest
		fault := t.faults[bits.TrailingZeros64(bit)]
		from, to := &fault.Ends[0], &fault.Ends[1]
		isForth := forth&bit != 0 && from.hasPort(f.protocol, f.src.Port()) && to.hasPort(f.protocol, f.dst.Port())
		isBack := back&bit != 0 && !fault.OneWay && to.hasPort(f.protocol, f.src.Port()) && from.hasPort(f.protocol, f.dst.Port())
		if isForth || isBack {
			faults |= bit
		}
	}
	return faults
}

// A Line is the faults that one packet meets.
type Line struct {
	table  *Table
	pair   pair
	faults uint64
}

// LineOf returns the line of a packet after NAT. ok is false if no fault applies. balancer may be nil.
func (t *Table) LineOf(ip encap.IP, balancer Balancer) (l Line, ok bool) {
	src, srcOK := t.members[ip.Src()]
	dst, dstOK := t.members[ip.Dst()]
	if !srcOK || !dstOK {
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
	l = Line{table: t, pair: pair{src.name, dst.name}, faults: t.match(f, src, dst)}
	return l, l.faults != 0
}

// behind returns the backend of a proxied flow, or its VIP if it has none.
func (t *Table) behind(vip member, backend netip.Addr) member {
	if !backend.IsValid() {
		return vip
	}
	return t.members[backend]
}

// flowOf returns the ends of a packet. An ICMP error has those of an answer to the packet that it quotes, and a
// fragment those of the first one.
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
	datagram, _ := p.DatagramKey() // without an identification all between these addresses share a key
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

// Send decides the fates of the segments of one super-packet. Faults add up: each may drop a segment, and adds its
// own wait. Send returns the fault that holds the segments longest.
func (l Line) Send(segments []Fate, now time.Time) (slowest *Fault) {
	longest := time.Duration(-1)
	for rest := l.faults; rest != 0; rest &= rest - 1 {
		f := l.table.faults[bits.TrailingZeros64(rest)]
		if wait := f.apply(l.pair, segments, now); wait > longest {
			slowest, longest = f, wait
		}
	}
	return slowest
}
