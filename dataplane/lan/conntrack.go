package lan

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// MaxFlows is the number of established TCP connections that a [Conntrack] keeps. It keeps as many other flows.
// At either limit, a new flow evicts the least recently used flow of its own kind.
const MaxFlows = 16 << 10

const (
	// NAT picks source ports below Linux's ephemeral range, because the untracked flows use that range.
	firstNATPort, natPorts = 1024, 32768 - 1024
	// maxPortTries is the number of source ports to try for a flow.
	maxPortTries = 32
)

// A Conntrack is the NAT table of a host whose addresses share one outside address. It gives each flow its own outside
// port (RFC 4787 §4.2.1), and remembers a value for it. The zero value is empty, and costs one atomic load for each
// packet. All methods are safe for concurrent use.
type Conntrack[V any] struct {
	hasTCP, hasOthers atomic.Bool

	mu                     sync.Mutex
	established, transient *simplelru.LRU[flowtrack.Key, *mapping[V]] // by their outside keys
	byInside               map[flowtrack.Key]*mapping[V]
	fragmented             map[flowtrack.Key]flowtrack.Key // the flows of the newest fragmented datagrams
}

// A mapping is the state of one flow.
type mapping[V any] struct {
	inside, outside flowtrack.Key // outside has no local address
	value           V
	progress        flowtrack.Progress
	isDefault       bool      // the mapping only reserves the port for the address of the default route
	sent            time.Time // when the host sent its last packet
}

func (m *mapping[V]) isExpired() bool {
	return time.Since(m.sent) > time.Duration(m.progress.Timeout(m.outside.IsTCP()))*time.Second
}

// A Source says from which of a host's addresses a packet comes.
type Source uint8

const (
	// OnlyAddr is the address of a host that cannot have a second address. Its flows need no state.
	OnlyAddr Source = iota
	// DefaultAddr is the address of the default route. Its TCP connections need no state, and its other flows
	// reserve their ports.
	DefaultAddr
	// OtherAddr is any other address.
	OtherAddr
)

func (s Source) isStateless(protocol uint8) bool {
	if protocol == encap.ProtocolTCP {
		return s != OtherAddr
	}
	return s == OnlyAddr
}

// DefaultSource returns the [Source] for the address of the host's default route.
func (p *Profile) DefaultSource() Source {
	networks := 0
	for _, a := range p.Addrs {
		if a.Addr().Is4() {
			networks++
		}
	}
	if p.NetAdmin || networks > 1 {
		return DefaultAddr
	}
	return OnlyAddr
}

// Pin sets the value of a flow that is open already. remote is its remote address after NAT. The flow keeps
// its outside port.
func (c *Conntrack[V]) Pin(f flowtrack.Flow, remote netip.Addr, v V) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.byInside[f.Key()]
	if m == nil {
		m = &mapping[V]{inside: f.Key(), outside: outsideKey(f.Key(), remote), progress: flowtrack.Answered, sent: time.Now()}
		c.removeLocked(c.findLocked(m.outside))
		c.addLocked(m)
	}
	m.value, m.isDefault = v, false
}

// OutsidePort returns the local port that a flow of the host has outside.
func (c *Conntrack[V]) OutsidePort(f flowtrack.Flow) uint16 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.byInside[f.Key()]; m != nil {
		return m.outside.LocalPort
	}
	return f.Local.Port()
}

// Out tracks a packet from the host, before NAT. remote is its destination after NAT. port is its new source port, or 0
// if the port stays. ok is false if no port is free.
func (c *Conntrack[V]) Out(p *flowtrack.Parsed, from Source, remote netip.Addr, v V) (port uint16, ok bool) {
	stateless := from.isStateless(p.Protocol)
	unchanged := stateless && !c.mayHave(p)
	if unchanged || p.FragmentOffset != 0 {
		return 0, true
	}
	k := keyOf(p, flowtrack.Out)
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.byInside[k]
	if m == nil {
		outside := outsideKey(k, remote)
		if p.IsICMPError() {
			return 0, true
		}
		if stateless && c.isFreeLocked(outside, from) {
			return 0, true
		}
		if outside, ok = c.allocateLocked(outside, from, isSYN(p)); !ok {
			return 0, false
		}
		m = &mapping[V]{inside: k, outside: outside}
		c.addLocked(m)
	}
	if !p.IsICMPError() {
		m.value, m.sent = v, time.Now()
		m.isDefault = from != OtherAddr && m.outside.LocalPort == k.LocalPort && !k.IsTCP() // a pin stays
		c.advanceLocked(m, p, flowtrack.Out)
	}
	return changed(k.LocalPort, m.outside.LocalPort), true
}

// In tracks a packet to the host, before NAT. port is its new destination port, or 0. ok is false if the packet is for
// the address of the default route, and keeps its port.
func (c *Conntrack[V]) In(p *flowtrack.Parsed) (v V, port uint16, ok bool) {
	if !c.mayHave(p) {
		return v, 0, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	k := c.inboundKeyLocked(p)
	k.ClearLocalAddr()
	m := c.findLocked(k)
	if m == nil || isSYN(p) { // a new client of a published port
		c.removeLocked(m)
		return v, 0, false
	}
	c.advanceLocked(m, p, flowtrack.In)
	return m.value, changed(k.LocalPort, m.inside.LocalPort), !m.isDefault
}

// mayHave reports whether the table may have the flow of a packet.
func (c *Conntrack[V]) mayHave(p *flowtrack.Parsed) bool {
	switch {
	case p.Protocol == encap.ProtocolTCP:
		return c.hasTCP.Load()
	case c.hasOthers.Load():
		return true
	}
	return c.hasTCP.Load() && p.IsICMPError()
}

// changed returns the new port, or 0 if the port has not changed.
func changed(was, is uint16) uint16 {
	if was == is {
		return 0
	}
	return is
}

func outsideKey(inside flowtrack.Key, remote netip.Addr) flowtrack.Key {
	k := flowtrack.KeyOf(inside.Protocol, inside.Local(), netip.AddrPortFrom(remote, inside.RemotePort))
	k.ClearLocalAddr()
	return k
}

// allocateLocked returns a free outside key for a new flow: k, or k with another port. A new TCP connection from an
// [OtherAddr] never keeps its port, because the table does not track the connections of the default address.
func (c *Conntrack[V]) allocateLocked(k flowtrack.Key, from Source, syn bool) (_ flowtrack.Key, ok bool) {
	if k.LocalPort == 0 { // a protocol without ports
		c.removeLocked(c.findLocked(k))
		return k, true
	}
	mayKeep := from != OtherAddr || !syn
	if mayKeep && c.isFreeLocked(k, from) {
		return k, true
	}
	// The first choice depends on the port alone, so that outside ports are reused as seldom as the host's own.
	k.LocalPort = firstNATPort + k.LocalPort%natPorts
	for range maxPortTries {
		if c.isFreeLocked(k, OtherAddr) {
			return k, true
		}
		k.LocalPort = firstNATPort + rand.N[uint16](natPorts)
	}
	return k, false
}

// isFreeLocked reports whether a flow may take an outside key, and removes a mapping that no longer needs the key. A
// reservation passes to the new address when the default route moves.
func (c *Conntrack[V]) isFreeLocked(k flowtrack.Key, from Source) bool {
	m := c.findLocked(k)
	if m == nil {
		return true
	}
	passes := m.isDefault && from != OtherAddr
	if !passes && !m.isExpired() {
		return false
	}
	c.removeLocked(m)
	return true
}

// findLocked returns the mapping with an outside key, or nil.
func (c *Conntrack[V]) findLocked(k flowtrack.Key) *mapping[V] {
	if c.transient == nil {
		return nil
	}
	m, ok := c.established.Peek(k)
	if !ok {
		m, _ = c.transient.Peek(k)
	}
	return m
}

// listOfLocked returns the list in which a mapping belongs.
func (c *Conntrack[V]) listOfLocked(m *mapping[V]) *simplelru.LRU[flowtrack.Key, *mapping[V]] {
	if m.outside.IsTCP() && m.progress.Has(flowtrack.Answered) && !m.progress.Has(flowtrack.Closed) {
		return c.established
	}
	return c.transient
}

func (c *Conntrack[V]) addLocked(m *mapping[V]) {
	if c.transient == nil {
		c.established, _ = simplelru.NewLRU[flowtrack.Key, *mapping[V]](MaxFlows, nil) // fails for sizes below 1
		c.transient, _ = simplelru.NewLRU[flowtrack.Key, *mapping[V]](MaxFlows, nil)
		c.byInside = make(map[flowtrack.Key]*mapping[V])
	}
	list := c.listOfLocked(m)
	if list.Len() == MaxFlows {
		_, oldest, _ := list.GetOldest()
		c.removeLocked(oldest)
	}
	list.Add(m.outside, m)
	c.byInside[m.inside] = m
	if m.outside.IsTCP() {
		c.hasTCP.Store(true)
	} else {
		c.hasOthers.Store(true)
	}
}

// removeLocked removes a mapping, which may be nil.
func (c *Conntrack[V]) removeLocked(m *mapping[V]) {
	if m != nil {
		c.listOfLocked(m).Remove(m.outside)
		delete(c.byInside, m.inside)
	}
}

// advanceLocked records a packet of a flow.
func (c *Conntrack[V]) advanceLocked(m *mapping[V], p *flowtrack.Parsed, dir flowtrack.Direction) {
	progress := m.progress
	switch {
	case isSYN(p) && progress.Has(flowtrack.Closed):
		progress = flowtrack.Sent(dir, 0)
	case p.Protocol == encap.ProtocolTCP && p.HasPorts():
		progress |= flowtrack.Sent(dir, p.TCP().Flags())
	case !p.IsICMPError():
		progress |= flowtrack.Sent(dir, 0)
	}
	if progress == m.progress {
		c.listOfLocked(m).Get(m.outside) // it is in use
		return
	}
	c.removeLocked(m)
	m.progress = progress
	c.addLocked(m)
}

func isSYN(p *flowtrack.Parsed) bool {
	return p.Protocol == encap.ProtocolTCP && p.HasPorts() && p.IsSYN()
}

// inboundKeyLocked is keyOf for a packet to the host, but gives later fragments the flow of the first.
func (c *Conntrack[V]) inboundKeyLocked(p *flowtrack.Parsed) flowtrack.Key {
	const maxFragmented = 256 // fragments follow each other closely, so a full table can be emptied
	if !p.IsFragment() {
		return keyOf(p, flowtrack.In)
	}
	datagram, _ := p.DatagramKey() // without an identification, all fragments between two addresses share a key
	if p.FragmentOffset == 0 {
		if c.fragmented == nil || len(c.fragmented) == maxFragmented {
			c.fragmented = make(map[flowtrack.Key]flowtrack.Key)
		}
		c.fragmented[datagram] = keyOf(p, flowtrack.In)
	}
	return c.fragmented[datagram]
}

// keyOf returns the flow of a packet. An ICMP error belongs to the flow that it quotes, and a ping's identifier takes
// the place of the local port.
func keyOf(p *flowtrack.Parsed, dir flowtrack.Direction) (k flowtrack.Key) {
	if quoted, ok := p.QuotedIP(); ok {
		p, dir = &quoted, dir.Reverse()
	}
	k.SetPacket(p, dir)
	if p.IsICMP() {
		k.LocalPort = binary.BigEndian.Uint16(p.Payload()[4:])
	}
	return k
}
