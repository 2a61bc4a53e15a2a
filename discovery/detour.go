package discovery

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
)

/* Detours

Two nodes with real addresses gossip from port to port. If a firewall blocks that port, gossip takes
the Link instead, which reaches every node via a relay:

  - A connection that the port does not accept in time is opened via the link too. The first wins.
  - A node that hears no datagrams from a peer sends its own both ways, and asks the peer to do the
    same. Memberlist shows the silence: it opens a connection when a ping stays unanswered.

Datagrams keep going to the port, so the detour ends by itself when the port opens. A datagram on
a detour begins with one byte, 1 if its sender hears nothing from the receiver's port, else 0. */

const (
	// silenceTime is how long a datagram must have been unanswered when memberlist opens a
	// connection. Memberlist waits 500 ms for the answer to a ping.
	silenceTime = 400 * time.Millisecond
	// askedTime is how long a peer's request for a detour lasts.
	askedTime = time.Minute
	// refusedTime is how long the link may take after the port has refused a connection. Most
	// likely the node does not run.
	refusedTime = 500 * time.Millisecond
	// blockedTime is how long a detour must have worked before the port counts as blocked.
	blockedTime = 5 * time.Second
	// maxDetours limits the peers whose state is kept. All are forgotten at the limit.
	maxDetours = 4096
)

// A detour is what this node knows about the gossip port of one peer.
type detour struct {
	unanswered time.Time // first datagram to the port since one was heard from there
	deaf       time.Time // since when the port counts as silent; zero: it does not
	asked      time.Time // when the peer last asked for the detour
	linked     time.Time // when the peer was last heard via the link
}

// detours has the state of all peers with real addresses. A nil value allows no detours.
type detours struct {
	mu     sync.Mutex
	byAddr map[netip.Addr]*detour
}

func (d *detours) peerLocked(addr netip.Addr) *detour {
	if d.byAddr[addr] == nil {
		if d.byAddr == nil || len(d.byAddr) >= maxDetours {
			d.byAddr = make(map[netip.Addr]*detour)
		}
		d.byAddr[addr] = new(detour)
	}
	return d.byAddr[addr]
}

// sent records a datagram to a peer's port. It returns the datagram for the link, or nil if the
// port is enough.
func (d *detours) sent(to netip.Addr, b []byte, now time.Time) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.peerLocked(to)
	if p.unanswered.IsZero() {
		p.unanswered = now
	}
	switch {
	case !p.deaf.IsZero():
		return append([]byte{1}, b...)
	case now.Sub(p.asked) < askedTime:
		return append([]byte{0}, b...)
	}
	return nil
}

// heardPort records a datagram from a peer's port. Strangers get no entry.
func (d *detours) heardPort(from netip.Addr) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := d.byAddr[from]; p != nil {
		p.unanswered, p.deaf = time.Time{}, time.Time{}
	}
}

// heardLink records a datagram from the link, and returns it without its first byte.
func (d *detours) heardLink(from netip.Addr, b []byte, now time.Time) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.peerLocked(from)
	p.linked, p.asked = now, time.Time{}
	if b[0] == 1 {
		p.asked = now
	}
	return b[1:]
}

// suspect begins a detour to a peer if linked is set, or if a datagram is still unanswered.
func (d *detours) suspect(to netip.Addr, linked bool, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.peerLocked(to)
	silent := !p.unanswered.IsZero() && now.Sub(p.unanswered) >= silenceTime
	suspicious := silent || linked
	if p.deaf.IsZero() && suspicious {
		p.deaf = now
	}
}

// BlockedPeers returns the nodes with real addresses that gossip hears only via a relay.
func (d *Discovery) BlockedPeers() []netip.Addr {
	t := d.cfg.detours
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.DeleteFunc(slices.SortedFunc(maps.Keys(t.byAddr), netip.Addr.Compare), func(addr netip.Addr) bool {
		p := t.byAddr[addr]
		return p.deaf.IsZero() || p.linked.Sub(p.deaf) < blockedTime || time.Since(p.linked) > askedTime
	})
}

// writeDetour sends a datagram to a peer's port, and via the link if the port may be blocked.
func (t *transport) writeDetour(b []byte, addr memberlist.Address, to netip.AddrPort) (time.Time, error) {
	copied := t.linked.detours.sent(to.Addr(), b, time.Now())
	sent, err := t.NodeAwareTransport.WriteToAddress(b, addr)
	if copied != nil && t.linked.stack.WriteTo(copied, to) == nil {
		return time.Now(), nil
	}
	return sent, err
}

// dialDetour connects to a peer's port, or via the link if that is faster.
func (t *transport) dialDetour(addr memberlist.Address, to netip.AddrPort, timeout time.Duration) (net.Conn, error) {
	t.linked.detours.suspect(to.Addr(), false, time.Now())
	ctx, cancel := context.WithTimeout(t.closing, timeout)
	defer cancel()
	conn, err := eyeballs.First(ctx,
		func(context.Context) (net.Conn, error) {
			conn, err := t.NodeAwareTransport.DialAddressTimeout(addr, timeout)
			if errors.Is(err, syscall.ECONNREFUSED) {
				time.AfterFunc(refusedTime, cancel)
			}
			return conn, err
		},
		func(ctx context.Context) (net.Conn, error) { return t.linked.stack.Dial(ctx, to) },
	)
	if _, socket := conn.(*net.TCPConn); err == nil && !socket {
		t.linked.detours.suspect(to.Addr(), true, time.Now())
	}
	return conn, err
}
