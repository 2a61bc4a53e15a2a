package flowtrack

import (
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
)

// An Opener is the end that has sent the first packet of a flow.
type Opener uint8

// The openers.
const (
	Unknown Opener = iota
	Local
	Remote
)

// Sender returns the opener of a flow whose first packet has this direction.
func (d Direction) Sender() Opener {
	if d == In {
		return Remote
	}
	return Local
}

// A Flow is a connection, or the datagrams between two ports. Other protocols than TCP and UDP have port 0.
type Flow struct {
	Protocol      uint8
	Local, Remote netip.AddrPort
	Inbound       bool // Remote has opened it
	OpenerUnknown bool // either end may have opened it; Inbound is false
}

// Flow returns the flow with this key.
func (k *Key) Flow(opener Opener) Flow {
	return Flow{Protocol: k.Protocol, Local: k.Local(), Remote: k.Remote(), Inbound: opener == Remote, OpenerUnknown: opener == Unknown}
}

// Key returns the key of f.
func (f Flow) Key() Key { return KeyOf(f.Protocol, f.Local, f.Remote) }

// Opener returns the end that has opened f.
func (f Flow) Opener() Opener {
	switch {
	case f.OpenerUnknown:
		return Unknown
	case f.Inbound:
		return Remote
	}
	return Local
}

// A table forgets a flow after this many seconds without a packet. RFC 5382 REQ-5 has the minimums for TCP, and
// RFC 4787 REQ-5 those for UDP.
const (
	EstablishedTimeout = 5 * 24 * 60 * 60 // as in Linux's conntrack
	HalfClosedTimeout  = 2*60*60 + 4*60   // one end has sent FIN; data may still flow the other way
	TransitoryTimeout  = 4 * 60           // a connection begins or ends
	LastACKTimeout     = 5                // both ends have sent FIN, and a late packet does not need the table
	ClosedTimeout      = 2                // both ends know that the connection is over

	AnsweredTimeout   = uint32(udpflow.IdleTimeout / time.Second)       // UDP with an answer
	UnansweredTimeout = uint32(udpflow.UnansweredTimeout / time.Second) // UDP without an answer
	BriefTimeout      = 30                                              // UDP whose entry is easily made again, such as a DNS query
)

// Progress is a set of facts about a flow: which ends have sent a packet, and which have sent FIN.
type Progress uint8

// The facts about the local end. The next higher bit has the same fact about the remote end.
const (
	seen Progress = 1 << (2 * iota)
	finished
)

const (
	// Answered means that both ends have sent a packet.
	Answered = seen | seen<<In
	// Closed means that both ends have sent FIN, or one has sent a reset.
	Closed = finished | finished<<In
)

// Sent returns the progress that one packet makes. tcpFlags is 0 for other protocols.
func Sent(dir Direction, tcpFlags uint16) Progress {
	switch {
	case tcpFlags&encap.TCPFlagRST != 0:
		return seen<<dir | Closed
	case tcpFlags&encap.TCPFlagFIN != 0:
		return (seen | finished) << dir
	}
	return seen << dir
}

// Has reports whether p includes all the given facts.
func (p Progress) Has(facts Progress) bool { return p&facts == facts }

// Timeout returns the seconds without a packet after which a table forgets the flow.
func (p Progress) Timeout(isTCP bool) uint32 {
	switch {
	case !isTCP && p.Has(Answered):
		return AnsweredTimeout
	case !isTCP:
		return UnansweredTimeout
	case p.Has(Closed):
		return LastACKTimeout
	case !p.Has(Answered):
		return TransitoryTimeout
	case p&Closed != 0:
		return HalfClosedTimeout
	}
	return EstablishedTimeout
}
