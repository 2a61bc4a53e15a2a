package firewall

import (
	"cmp"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// An Action is what the switch has to do with a packet.
type Action uint8

const (
	// Pass forwards the packet.
	Pass Action = iota
	// Drop discards the packet.
	Drop
	// Reject discards the packet, and tells its sender; see [Refusal].
	Reject
	// Abort is Reject for a TCP connection that was open. The packet's receiver is told too; see [Reset].
	Abort
	// Hold keeps the packet until the rules know its source.
	Hold
	// Full discards the packet, because the table is full and the packet's source has the most flows.
	Full
)

// A Filter filters the packets of one port. All methods are safe for concurrent use.
type Filter struct {
	rules   atomic.Pointer[Rules]
	adopted atomic.Bool // the table has the connections that were open at the start
	table   table
}

// New returns a filter. The caller must call Adopt once the filter sees all packets, and Tick each second.
func New(rules Rules) *Filter {
	f := new(Filter)
	f.table.init(maxFlows)
	f.SetRules(rules)
	return f
}

// SetRules replaces the rules. Open flows obey them after the next call of Review.
func (f *Filter) SetRules(rules Rules) { f.rules.Store(&rules) }

// Rules returns the current rules.
func (f *Filter) Rules() Rules { return *f.rules.Load() }

// In decides about an IP packet for the port. b has at least its headers.
func (f *Filter) In(b []byte) Action { return f.filter(b, flowtrack.In, false) }

// InLate is like In for a packet that cannot be held any longer.
func (f *Filter) InLate(b []byte) Action { return f.filter(b, flowtrack.In, true) }

// Out decides about an IP packet from the port. It never returns Hold.
func (f *Filter) Out(b []byte) Action {
	if action := f.filter(b, flowtrack.Out, false); action != Hold {
		return action
	}
	return Drop
}

func (f *Filter) filter(b []byte, dir flowtrack.Direction, late bool) Action {
	var p packet
	p.parse(b, dir)
	switch p.role {
	case roleInvalid:
		return Drop
	case roleICMPError:
		if dir == flowtrack.In {
			return Pass
		}
		return f.portless(&p)
	case roleFragment:
		return f.portless(&p)
	}
	e, ok := f.table.continueFlow(&p)
	switch {
	case !ok:
		return f.decide(&p, f.newEntry(&p), late)
	case e.state == allowed:
		return Pass
	case e.state == undecided:
		return f.decide(&p, e, late)
	}
	return endFlow(&p)
}

// endFlow returns the action for a packet of a flow that the rules have forbidden after its start.
func endFlow(p *packet) Action {
	switch p.role {
	case roleReset:
		return Pass
	case roleSegment:
		return Abort
	}
	return Reject
}

// portless decides about a packet without ports: it passes if the rules allow any flow between its two addresses. Later
// fragments are useless without the first fragment, which is filtered like any other packet.
func (f *Filter) portless(p *packet) Action {
	if f.table.hasPeer(p.key.Remote().Addr()) {
		return Pass
	}
	switch f.Rules().Decide(Query{Flow: p.key.Flow(p.dir.Sender()), AnyPort: true}) {
	case Allow, Ignore:
		return Pass
	case Unknown:
		return Hold
	}
	return Drop
}

// newEntry returns the entry for a packet that belongs to no known flow.
func (f *Filter) newEntry(p *packet) entry {
	e := entry{state: fresh, opener: p.dir.Sender(), progress: p.progress, client: p.client}
	switch p.role {
	case roleSegment:
		e.opener, e.tentative = flowtrack.Unknown, true
	case roleDatagram:
		e.tentative = !f.adopted.Load() // it may be an answer
	}
	return e
}

// decide asks the rules about the flow e of a packet, and records the flow. If the opener is unknown, the packet's
// sender needs the right to open the flow.
func (f *Filter) decide(p *packet, e entry, late bool) Action {
	opener := cmp.Or(e.opener, p.dir.Sender())
	query := Query{Flow: p.key.Flow(opener), Late: late && opener == p.dir.Sender(), Open: e.state == undecided, Client: e.client.addr()}
	query.OwnReset = p.role == roleReset && p.dir == flowtrack.Out
	opensNothing := p.role == roleReset || p.role == roleEchoReply
	for {
		review, action, next := f.table.reviews.Load(), Pass, e
		switch verdict := f.Rules().Decide(query); {
		case verdict == Ignore, verdict == Allow && opensNothing:
			return Pass
		case verdict == Unknown:
			return Hold
		case verdict == Allow:
			next.state = allowed
		case e.state == undecided && e.opener != flowtrack.Unknown:
			next.state, action = denied, endFlow(p)
		case opensNothing, p.role == roleSegment: // a reset could end a connection that the other end has opened
			return Drop
		default:
			return Reject
		}
		switch f.table.add(p.key, next, review) {
		case added:
			return action
		case tableFull:
			return Full
		case outdated: // the rules have changed meanwhile
		}
	}
}
