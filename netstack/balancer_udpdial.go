package netstack

import (
	"context"
	"net"
	"net/netip"
	"sync"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// dialedFlows are the UDP flows that the balancer has dialed, most of them for published ports. The flow table of
// their port limits them, so they take no room from TCP connections.
type dialedFlows struct {
	mu  sync.Mutex
	all map[*stacklink.UDPConn]*backend
}

func (d *dialedFlows) len() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.all)
}

// closeFunc closes the flows whose backend has ended.
func (d *dialedFlows) closeFunc(ended func(*backend) bool) {
	var closing []*stacklink.UDPConn
	d.mu.Lock()
	for c, bk := range d.all {
		if ended(bk) {
			closing = append(closing, c)
		}
	}
	d.mu.Unlock()
	for _, c := range closing {
		_ = c.Close()
	}
}

// dialDatagrams opens the flow of a published port's client to the next backend.
func (b *Balancer) dialDatagrams(ctx context.Context, a *selection, client outsider) (net.Conn, error) {
	key := flowKey{client.addr, netip.AddrPortFrom(client.to, a.published.Published)}
	before, ok := b.saved.resume(key, a)
	for ok {
		bk, addr, found := a.next()
		if !found {
			break
		}
		c, err := b.dialBackendUDP(ctx, bk, addr, before.SourcePort, client)
		if err != nil {
			bk.failed(false)
			continue
		}
		wasAnswered := hadAnswer(before, bk)
		c.Moves = func(last stacklink.Reply) bool { // a refusal ends the flow of a published port
			moves := bk.releases(last == stacklink.Answer || wasAnswered)
			if moves {
				b.cfg.FlowFile.Remove(c) // the next process needs only the new backend
			}
			return moves
		}
		if client.to.IsValid() {
			b.saved.add(c, key, false, bk.addr, c.LocalAddr().(*net.UDPAddr).AddrPort().Port())
			if wasAnswered {
				b.saved.markAnswered(c)
			}
			c.WhenAnswered(func() { b.saved.markAnswered(c) })
		}
		return b.trackFlow(c, bk), nil
	}
	b.counters.flowsNoBackend.Add(1)
	return nil, errNoBackend
}

// dialBackendUDP connects from the client's address if the task can see that, and otherwise from a port of the
// balancer's. Port 0 means any.
func (b *Balancer) dialBackendUDP(ctx context.Context, bk *backend, addr netip.AddrPort, port uint16, client outsider) (*stacklink.UDPConn, error) {
	if dial := client.dialerOf(bk); dial != nil {
		if c, err := dial(ctx, directory.UDP, addr.Port(), client.addr); err == nil {
			return c.(*stacklink.UDPConn), nil
		}
	}
	if port < stacklink.FirstPort { // NAT has these
		port = 0
	}
	c, err := b.loop.udp.Dial(netip.AddrPortFrom(b.cfg.Addr.Addr(), port), addr)
	if err == nil {
		c.NameClient(client.shownTo(bk))
	}
	return c, err
}

// trackFlow counts c until it is closed, and closes it when its backend has ended.
func (b *Balancer) trackFlow(c *stacklink.UDPConn, bk *backend) net.Conn {
	d := &b.dialed
	d.mu.Lock()
	if d.all == nil {
		d.all = make(map[*stacklink.UDPConn]*backend)
	}
	d.all[c] = bk
	d.mu.Unlock()
	bk.opened()
	b.counters.flows.Add(1)
	c.WhenClosed(func() {
		d.mu.Lock()
		delete(d.all, c)
		d.mu.Unlock()
		b.cfg.FlowFile.Remove(c)
		bk.closed()
	})
	if !bk.serving.Load() { // it has ended during the dial
		_ = c.Close()
	}
	return c
}

// endFlowsOfGone ends the UDP flows of backends that have stopped serving.
func (b *Balancer) endFlowsOfGone() {
	b.udp.CloseFunc(func(f *flow) bool {
		for previous := f.previous.Load(); previous != nil; previous = previous.previous.Load() {
			if !previous.backend.serving.Load() {
				previous.end()
			}
		}
		return !f.ended.Load() && !f.backend.serving.Load()
	})
	snap := b.snap.Load()
	b.dialed.closeFunc(func(bk *backend) bool {
		return !bk.serving.Load() || !bk.isIn(snap) // the backend of DialContext belongs to no service
	})
}
