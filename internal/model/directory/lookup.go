package directory

import "net/netip"

// This file has the types by which a task's resolver reports lookups to the task's allowlist and to the flow log.

// A DNSGuard decides about the DNS questions of one client, and learns their results. Names are in lower case and
// without the final dot. All methods are safe for concurrent use.
type DNSGuard interface {
	// Limited reports whether the client has a list, enforced or audited.
	Limited() bool
	// Permits reports whether questions about a name may leave the machine.
	Permits(name string) bool
	// Answered is called before the client gets an answer.
	Answered(DNSAnswer)
}

// A DNSAnswer is the end of one question.
type DNSAnswer struct {
	Name string
	// Expanded is Name in the search domain in which the resolver has found it, or empty.
	Expanded string
	Result   DNSResult
	Addrs    []netip.Addr
	TCPPort  uint16 // of the client; 0: it has asked by UDP
}

// A DNSResult is how a question has ended.
type DNSResult uint8

// The results.
const (
	DNSInside DNSResult = iota // a name of the client's networks has addresses
	DNSFound                   // a name outside has records
	DNSNoData                  // it exists, but has no records of this type
	DNSNoName                  // the name did not resolve
	DNSDenied                  // the guard has not permitted it
)
