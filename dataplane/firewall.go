package dataplane

import (
	"bytes"
	"errors"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
)

/* Rules

A port with rules has a guard. Each packet for the port passes it before reverse NAT, and each packet from
the port after NAT, so it sees the addresses of the wire. A port without rules costs one load of a nil pointer.
The guardRunner (firewall_runner.go) does all that a packet need not wait for. */

const (
	// Each source gets this many resets and ICMP errors a second from a port, and as many at once. Sources
	// whose addresses end in the same bits share a limit.
	refusalsPerSecond = 1000
	refusalLimits     = 16
	// quoteLen is how much of a packet a refusal needs: IP and TCP headers with all options.
	quoteLen = 120
)

// A guard applies rules to a port.
type guard struct {
	*firewall.Filter
	adopt    atomic.Bool    // the rules are new: the runner has to ask for the open connections
	held     pendingSession // packets whose source the rules do not know yet
	refusals [refusalLimits]*rate.Limiter
}

// A portAddr is an address on a network.
type portAddr struct {
	networkID string
	addr      netip.Addr
}

// SetRules filters the packets of the port that has an address on a network, now or later. nil removes the
// rules. Open connections that they forbid are reset.
func (s *Switch) SetRules(networkID string, addr netip.Addr, rules firewall.Rules) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if at := (portAddr{networkID, addr}); rules == nil {
		delete(s.rules, at)
	} else {
		s.rules[at] = rules
	}
	for _, p := range s.ports {
		if p != nil && p.cfg.NetworkID == networkID && p.has(addr) {
			s.guardLocked(p, rules)
		}
	}
}

// ReviewFlows tells the switch that rules may decide otherwise than before. It does not block.
func (s *Switch) ReviewFlows() { s.guards.reviewSoon() }

// guardNewPortLocked gives a port its rules, before the first packet.
func (s *Switch) guardNewPortLocked(p *Port) {
	for _, addr := range p.cfg.Addrs {
		if rules := s.rules[portAddr{p.cfg.NetworkID, addr}]; rules != nil {
			s.guardLocked(p, rules)
		}
	}
}

// guardLocked adds, changes or removes the guard of a port.
func (s *Switch) guardLocked(p *Port, rules firewall.Rules) {
	g := p.guard.Load()
	switch {
	case rules == nil:
		p.guard.Store(nil)
		p.dropHeld(g)
		return
	case g == nil:
		g = &guard{Filter: firewall.New(rules)}
		for i := range g.refusals {
			g.refusals[i] = rate.NewLimiter(refusalsPerSecond, refusalsPerSecond)
		}
		p.guard.Store(g)
	default:
		g.SetRules(rules)
	}
	g.adopt.Store(true)
	s.guards.reviewSoon()
}

// dropHeld drops the packets that wait at a guard, which may be nil, and all later ones.
func (p *Port) dropHeld(g *guard) {
	if g == nil {
		return
	}
	for _, f := range g.held.close() {
		p.writers[0].count(errUnknownSource, f.packets, 0)
	}
}

// Why a guard does not let a packet pass.
var (
	errDenied        = errors.New("denied by the port's rules")
	errUnknownSource = errors.New("the source is unknown to the port's rules")
	errFlowsFull     = errors.New("the port has too many flows")
)

// actionError returns the error for an action other than Pass.
func actionError(action firewall.Action) error {
	switch action {
	case firewall.Hold:
		return errUnknownSource
	case firewall.Full:
		return errFlowsFull
	}
	return errDenied
}

// admits reports whether a super-packet may go to the port. If not, it is counted or held. The first piece has
// the metadata and the headers.
func (w *portWriter) admits(packets int, pieces ...unix.Iovec) bool {
	g := w.guard.Load()
	return g == nil || w.filter(g, packets, pieces)
}

func (w *portWriter) filter(g *guard, packets int, pieces []unix.Iovec) bool {
	head := unsafeBytes(&pieces[0])[pkt.MetaLen:]
	action := g.In(head)
	if action == firewall.Pass {
		return true
	}
	if action != firewall.Hold || !w.hold(g, packets, pieces) {
		w.refuse(g, action, packets, pieces)
	}
	return false
}

// refuse drops a super-packet for the port, and tells its sender if the action says so.
func (w *portWriter) refuse(g *guard, action firewall.Action, packets int, pieces []unix.Iovec) {
	w.count(actionError(action), packets, 0)
	w.tapPieces(actionError(action), pieces)
	head := unsafeBytes(&pieces[0])[pkt.MetaLen:]
	if action == firewall.Reject {
		w.cfg.Meter.In(head) // the log has denied attempts too
	}
	w.sw.guards.queueAnswer(w.Port, g, action, head, true)
}

// hold keeps a copy of a super-packet until the rules know its source. It returns false if there is no room.
func (w *portWriter) hold(g *guard, packets int, pieces []unix.Iovec) bool {
	from := origin{vtep: senderOf(unsafeBytes(&pieces[0])[pkt.MetaLen:])}
	if g.held.countFrom(from) >= maxUnclaimedPerPeer {
		return false
	}
	ok := g.held.add(sessionFrame{
		account: w.account, from: from, frame: joinPieces(nil, pieces), packets: packets, until: time.Now().Add(claimTimeout),
	})
	w.sw.guards.retrySoon() // the rules may have learned of the source meanwhile
	return ok
}

// senderOf returns the source address of a packet that a filter has read.
func senderOf(packet []byte) netip.Addr { return netip.AddrFrom4([4]byte(packet[12:])) }

// permits reports whether the rules of both ports let a packet of this node pass. If not, it is counted or held.
func (f *forwarder) permits(p *packet) bool {
	if g := p.port.guard.Load(); g != nil {
		if action := g.Out(p.ip.Packet); action != firewall.Pass {
			f.dropPacket(p, writeDrop(actionError(action)))
			f.sw.guards.queueAnswer(p.port, g, action, p.ip.Packet, false)
			return false
		}
	}
	return f.admitted(p)
}

// admitted is the half of permits that concerns the destination.
func (f *forwarder) admitted(p *packet) bool {
	to := p.to.port
	if to == nil || to.guard.Load() == nil {
		return true
	}
	p.plan.PutHeaderLen(p.frame) // it may be held
	return to.writers[f.shard].admits(p.plan.Count(), pkt.Piece(p.data()))
}

// A refusal is a packet whose sender has to be told that it was denied.
type refusal struct {
	port    *Port
	macs    ether.Addrs // of a packet from the port
	quote   []byte      // its start
	inbound bool        // it was for the port
	abort   bool        // its receiver is told too
	byFault bool        // the receiver's node applies the fault too, so a reset needs no repetition
}

// queueAnswer queues the answer to a denied packet, if the action has one and the limits allow it.
func (r *guardRunner) queueAnswer(p *Port, g *guard, action firewall.Action, packet []byte, inbound bool) {
	if action != firewall.Reject && action != firewall.Abort || !g.refusals[senderOf(packet).As4()[3]%refusalLimits].Allow() {
		return
	}
	if n := r.network(p); n != nil && n.isGroup(encap.MAC{}, encap.IPv4(packet).Dst()) {
		return // RFC 1122 §3.2.2
	}
	r.enqueue(refusal{port: p, inbound: inbound, abort: action == firewall.Abort}, packet)
}

// enqueue queues the answer to a packet, if there is room.
func (r *guardRunner) enqueue(f refusal, packet []byte) {
	f.quote = bytes.Clone(packet[:min(len(packet), quoteLen)])
	select {
	case r.refusals <- f:
	default: // the sender repeats its packet
	}
}
