package lan

import (
	"encoding/binary"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/packet/flowtrack"
)

// MaxFlows is the number of most recently used flows that a [Conntrack] keeps at least. It keeps at most twice as many.
const MaxFlows = 16 << 10

// A Conntrack remembers a value for some flows of a host. Flows that differ only in the host's address count as one.
// The zero value is empty, and costs one atomic load for each packet. All methods are safe for concurrent use.
type Conntrack[V any] struct {
	used atomic.Bool

	mu             sync.Mutex
	current, older map[flowtrack.Key]V
	fragmented     map[flowtrack.Key]flowtrack.Key // the flows of the newest fragmented datagrams
}

// Pin sets the value of a flow.
func (c *Conntrack[V]) Pin(f flowtrack.Flow, v V) {
	k := flowtrack.KeyOf(f.Protocol, f.Local, f.Remote)
	k.ClearLocalAddr()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setLocked(k, v)
}

// Set sets the value for the flow of a packet from the host.
func (c *Conntrack[V]) Set(p *flowtrack.Parsed, v V) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setLocked(c.keyLocked(p, flowtrack.Out), v)
}

func (c *Conntrack[V]) setLocked(k flowtrack.Key, v V) {
	if c.current == nil || len(c.current) == MaxFlows {
		c.current, c.older = make(map[flowtrack.Key]V), c.current
		c.used.Store(true)
	}
	c.current[k] = v
}

// Delete forgets the flow of a packet from the host.
func (c *Conntrack[V]) Delete(p *flowtrack.Parsed) {
	if !c.used.Load() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	k := c.keyLocked(p, flowtrack.Out)
	delete(c.current, k)
	delete(c.older, k)
}

// Get returns the value for the flow of a packet to the host.
func (c *Conntrack[V]) Get(p *flowtrack.Parsed) (v V, ok bool) {
	if !c.used.Load() {
		return v, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	k := c.keyLocked(p, flowtrack.In)
	if v, ok = c.current[k]; ok {
		return v, true
	}
	if v, ok = c.older[k]; ok {
		c.setLocked(k, v)
	}
	return v, ok
}

// keyLocked is keyOf, but gives later fragments the flow of the first.
func (c *Conntrack[V]) keyLocked(p *flowtrack.Parsed, dir flowtrack.Direction) flowtrack.Key {
	const maxFragmented = 256 // fragments follow each other closely, so a full table forgets all
	if !p.IsFragment() {
		return keyOf(p, dir)
	}
	datagram, _ := p.DatagramKey() // without an identification all between these addresses share a key
	if p.FragmentOffset == 0 {
		if c.fragmented == nil || len(c.fragmented) == maxFragmented {
			c.fragmented = make(map[flowtrack.Key]flowtrack.Key)
		}
		c.fragmented[datagram] = keyOf(p, dir)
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
	k.ClearLocalAddr()
	if p.IsICMP() {
		k.LocalPort = binary.BigEndian.Uint16(p.Payload()[4:])
	}
	return k
}
