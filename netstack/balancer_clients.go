package netstack

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/packet/firewall"
)

// A clientTable has the clients of the balancer's handshakes with backends. Each SYN names its client, so that
// the backend's node can apply rules that this node may not have.
type clientTable struct {
	mu     sync.Mutex
	byPort map[uint16]*try // by the balancer's port
}

func (c *clientTable) add(t *try, port uint16) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byPort == nil {
		c.byPort = make(map[uint16]*try)
	}
	c.byPort[port], t.clients, t.port = t, c, port
}

func (c *clientTable) remove(t *try) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byPort[t.port] == t { // after a refusal another try may have the port
		delete(c.byPort, t.port)
	}
}

// clientOf returns the client if a packet is the SYN of a handshake in the table, or else the zero value.
func (c *clientTable) clientOf(ip encap.IPv4) netip.Addr {
	if len(ip) < encap.IPv4HeaderLen+encap.TCPHeaderLen || ip[0]>>4 != 4 || ip.Protocol() != encap.ProtocolTCP {
		return netip.Addr{}
	}
	tcp := encap.TCP(ip.Payload())
	if len(tcp) < encap.TCPHeaderLen || tcp.Flags()&(encap.TCPFlagSYN|encap.TCPFlagACK) != encap.TCPFlagSYN {
		return netip.Addr{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if t := c.byPort[tcp.SrcPort()]; t != nil {
		return t.client
	}
	return netip.Addr{}
}

// send sends the stack's frames, with the client in each SYN. It does not change frames.
func (b *Balancer) send(frames [][]byte) {
	var named [][]byte // a copy of frames, if one is replaced
	for i, frame := range frames {
		client := b.clients.clientOf(frame[pkt.MetaLen:])
		if !client.IsValid() {
			continue
		}
		if named == nil {
			named = slices.Clone(frames)
		}
		named[i] = slices.Concat(make([]byte, pkt.MetaLen), firewall.WithClient(frame[pkt.MetaLen:], client))
	}
	if named != nil {
		frames = named
	}
	b.cfg.Send(frames)
}
