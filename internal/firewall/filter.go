package firewall

import (
	"sync/atomic"

	"github.com/ovnd/ovnd/encap"
)

// An Action is what the switch has to do with a packet.
type Action uint8

const (
	// Pass forwards the packet.
	Pass Action = iota
	// Drop discards it.
	Drop
	// Reject discards it, and tells its sender; see [Refusal].
	Reject
	// Abort is Reject for a TCP connection that was open. Its receiver is told too; see [Reset].
	Abort
	// Hold keeps the packet until the rules know its source.
	Hold
	// Full discards it, because its source has the most flows in a full table.
	Full
)

// youngSeconds is how long a new filter expects answers in UDP flows that began before it.
const youngSeconds = 3

// A Filter filters the packets of one port. All methods are safe for concurrent use.
type Filter struct {
	rules   atomic.Pointer[Rules]
	adopted atomic.Bool // the table has the connections that were open at the start
	newPort atomic.Bool // see SetNewPort
	table   table
}

// New returns a filter. The caller must call Adopt once the filter sees all packets, and Tick each second.
func New(rules Rules) *Filter {
	f := new(Filter)
	f.table.init(maxFlows)
	f.SetRules(rules)
	return f
}

// SetNewPort says that the port has never been without the filter. Any flow from before it is one of a node that
// has restarted, and had the same rules.
func (f *Filter) SetNewPort() { f.newPort.Store(true) }

// SetRules replaces the rules. Open flows obey them after the next call of Review.
func (f *Filter) SetRules(rules Rules) { f.rules.Store(&rules) }

// Rules returns the current rules.
func (f *Filter) Rules() Rules { return *f.rules.Load() }

// In decides about an IP packet for the port. b has at least its headers.
func (f *Filter) In(b []byte) Action { return f.filter(b, true, false) }

// InLate is like In for a packet that cannot be held any longer.
func (f *Filter) InLate(b []byte) Action { return f.filter(b, true, true) }

// Out decides about an IP packet from the port. It never returns Hold.
func (f *Filter) Out(b []byte) Action {
	if action := f.filter(b, false, true); action != Hold {
		return action
	}
	return Drop
}

func (f *Filter) filter(b []byte, inbound, late bool) Action {
	var p packet
	p.parse(b, inbound)
	switch p.role {
	case roleInvalid:
		return Drop
	case roleICMPError:
		if inbound {
			return Pass
		}
		return f.portless(&p)
	case roleFragment:
		return f.portless(&p)
	}
	e, ok := f.table.continueFlow(&p)
	switch {
	case !ok:
		return f.firstPacket(&p, late)
	case !e.has(denied) || p.role == roleReset:
		return Pass
	case p.role == roleSegment:
		return Abort
	}
	return Reject
}

// portless decides about a packet without ports: it passes between two addresses that may exchange anything.
// Later fragments are useless without the first one, which is filtered as any packet.
func (f *Filter) portless(p *packet) Action {
	if f.table.hasPeer(p.key.remote) {
		return Pass
	}
	switch f.Rules().Decide(Query{Flow: p.key.flow(p.inbound), AnyPort: true}) {
	case Allow, Ignore:
		return Pass
	case Unknown:
		return Hold
	}
	return Drop
}

// firstPacket decides about a packet that belongs to no known flow.
func (f *Filter) firstPacket(p *packet, late bool) Action {
	for {
		review := f.table.reviews.Load()
		verdict, flow := f.decide(p, late)
		switch {
		case verdict == Ignore, verdict == Allow && (p.role == roleReset || p.role == roleEchoReply):
			return Pass
		case verdict == Unknown:
			return Hold
		case verdict == Deny:
			return f.refuse(p, flow)
		}
		switch f.table.add(p.key, p.firstState(flow), review) {
		case added:
			return Pass
		case tableFull:
			return Full
		case outdated: // the rules have changed meanwhile
		}
	}
}

// decide asks the rules whether the packet's sender may open its flow. A packet from the port that seems to
// answer a flow from before the filter needs the consent of the other direction too.
func (f *Filter) decide(p *packet, late bool) (Verdict, Flow) {
	rules, flow := f.Rules(), p.key.flow(p.inbound)
	verdict := rules.Decide(Query{Flow: flow, Late: late})
	mayAnswer := p.role == roleSegment || p.role == roleDatagram && f.table.clock.Load() < youngSeconds
	if verdict != Allow || p.inbound || !mayAnswer || !flow.LooksInbound() {
		return verdict, flow
	}
	answered := p.key.flow(true)
	verdict = rules.Decide(Query{Flow: answered})
	if verdict != Allow && p.role == roleDatagram && f.newPort.Load() {
		return Allow, flow // no forbidden client has got through, so this is no answer
	}
	return verdict, answered
}

// refuse returns the action for the first packet of a forbidden flow. A TCP segment gets a reset only if it
// cannot belong to a connection that the port has opened.
func (f *Filter) refuse(p *packet, flow Flow) Action {
	switch {
	case p.role == roleReset, p.role == roleEchoReply:
		return Drop
	case p.role == roleSegment && (!f.adopted.Load() || flow.Inbound && !flow.LooksInbound()):
		return Drop
	case flow.Inbound == p.inbound:
		return Reject
	}
	// The port answers a forbidden client. Later answers must not open the way for it either.
	f.table.add(p.key, p.firstState(flow)|denied, f.table.reviews.Load())
	if flow.Protocol == encap.ProtocolTCP {
		return Abort
	}
	return Reject
}
