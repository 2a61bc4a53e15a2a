package netstack

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// A clientTable has the clients of the balancer's handshakes with backends. Each SYN names its client, so that
// the backend's node can apply rules that this node may not have, or show the client to the backend.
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

// clientOf returns the client if a packet is the SYN of a handshake in the table, or else zero values.
// The first result is for a VIP, and the second for a published port.
func (c *clientTable) clientOf(ip encap.IPv4) (client netip.Addr, shown netip.AddrPort) {
	if len(ip) < encap.IPv4HeaderLen+encap.TCPHeaderLen || ip[0]>>4 != 4 || ip.Protocol() != encap.ProtocolTCP {
		return client, shown
	}
	tcp := encap.TCP(ip.Payload())
	if len(tcp) < encap.TCPHeaderLen || tcp.Flags()&(encap.TCPFlagSYN|encap.TCPFlagACK) != encap.TCPFlagSYN {
		return client, shown
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if t := c.byPort[tcp.SrcPort()]; t != nil {
		return t.client, t.shown
	}
	return client, shown
}

// send sends the stack's frames, with the client in each SYN. It does not change frames.
func (b *Balancer) send(frames [][]byte) {
	var named [][]byte // a copy of frames, if one is replaced
	for i, frame := range frames {
		client, shown := b.clients.clientOf(frame[pkt.MetaLen:])
		if !client.IsValid() && !shown.IsValid() {
			continue
		}
		if named == nil {
			named = slices.Clone(frames)
		}
		syn := firewall.WithClient(frame[pkt.MetaLen:], client) // it completes the checksum also without a client
		named[i] = clientaddr.AppendOption(make([]byte, pkt.MetaLen, 2*len(frame)), syn, clientaddr.NewOption(shown))
	}
	if named != nil {
		frames = named
	}
	b.cfg.Send(frames)
}
