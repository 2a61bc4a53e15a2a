package relay

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/crypto"
)

const (
	// NonceLen is the length of [DialBack].Nonce in bytes.
	NonceLen = 16
	// dialBackTime is how long a relay waits for a node that does not accept its connection.
	dialBackTime = time.Second
	// dialBackCopies is how often it sends each datagram, against loss.
	dialBackCopies = 3
)

// A DialBack asks a relay to send a nonce to a node's ports: by TCP and UDP to the gossip port, and
// by UDP to the data port. The node is reachable if the three arrive.
type DialBack struct {
	Addr                 netip.Addr
	GossipPort, DataPort uint16
	Nonce                [NonceLen]byte
}

// allowed refuses destinations that cannot belong to a node that connects from the address seen.
func (d *DialBack) allowed(seen netip.Addr) bool {
	bothLoopback := d.Addr.IsLoopback() && seen.IsLoopback()
	plausible := d.Addr.IsGlobalUnicast() || bothLoopback
	return plausible && min(d.GossipPort, d.DataPort) >= 1024
}

// run sends the nonces. local is the relay's address, from which gossip and data would come.
// Errors are not reported: the node sees which nonces arrive.
func (d *DialBack) run(ctx context.Context, seen, local netip.Addr) {
	if !d.allowed(seen) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, dialBackTime)
	defer cancel()
	var udp, tcp net.Dialer
	if local.Is4() == d.Addr.Is4() {
		udp.LocalAddr = &net.UDPAddr{IP: local.AsSlice()}
		tcp.LocalAddr = &net.TCPAddr{IP: local.AsSlice()}
	}
	send := func(dialer *net.Dialer, network string, port uint16, copies int) {
		c, err := dialer.DialContext(ctx, network, netip.AddrPortFrom(d.Addr, port).String())
		if err != nil {
			return
		}
		defer c.Close()
		for range copies {
			_, _ = c.Write(d.Nonce[:])
		}
	}
	send(&udp, "udp", d.GossipPort, dialBackCopies)
	send(&udp, "udp", d.DataPort, dialBackCopies)
	send(&tcp, "tcp", d.GossipPort, 1)
}

// An Observation is a relay's report on a connection of this node.
type Observation struct {
	Seen, Local netip.AddrPort // its source at the relay, and here: they differ behind NAT or a proxy
	Server      netip.Addr     // the relay's address in gossip
}

// Ask connects to a node's relay by the first of its addresses (host:port) that works.
// dialBack may be nil; otherwise the relay has sent its
// nonces when Ask returns.
func Ask(ctx context.Context, addrs []string, cred crypto.Credentials, dialBack *DialBack) (Observation, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTime)
	defer cancel()
	d := dialer{
		addr: netip.IPv6Unspecified(), hello: helloMessage{dialBack: dialBack},
		own: cred, removed: func(string) bool { return false },
	}
	o, err := d.open(ctx, addrs...)
	if err != nil {
		return Observation{}, err
	}
	defer o.stream.Close()
	return Observation{Seen: o.seen, Local: addrPort(o.stream.LocalAddr()), Server: o.server}, nil
}
