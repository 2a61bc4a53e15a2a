// Package lookup is what a task's resolver shares with the task's list of allowed hosts, and with the flow log.
package lookup

import "net/netip"

// A Guard decides about the DNS questions of one client, and learns their results. Names are in lower case and
// without the final dot. All methods are safe for concurrent use.
type Guard interface {
	// Limited reports whether the client has a list, enforced or audited.
	Limited() bool
	// Permits reports whether questions about a name may leave the machine.
	Permits(name string) bool
	// Answered is called before the client gets an answer.
	Answered(Answer)
}

// An Answer is the end of one question.
type Answer struct {
	Name string
	// Expanded is Name in the search domain in which the resolver has found it, or empty.
	Expanded string
	Result   Result
	Addrs    []netip.Addr
	TCPPort  uint16 // of the client; 0: it has asked by UDP
}

// A Result is how a question has ended.
type Result uint8

// The results.
const (
	Inside Result = iota // a name of the client's networks has addresses
	Found                // a name outside has records
	NoData               // it exists, but has no records of this type
	NoName               // the name did not resolve
	Denied               // the guard has not permitted it
)
