package types

import (
	"fmt"
	"net/url"
	"time"
)

// FlowsFromNow is the [FlowQuery.Cursor] that begins to follow the log without its history.
const FlowsFromNow = "now"

// FlowQuery is the query of GET /ovnd/flows. The zero value selects the whole log.
type FlowQuery struct {
	// Since and Until are as precise as the log: a minute for the last day, and an hour before that.
	Since, Until time.Time
	// From and To are names, in which * stands for any text, or address ranges. From may also be invite:NAME.
	From, To string
	Denied   bool // only denied connections, and those with WouldDeny
	Local    bool // a manager asks no other node
	// Cursor selects what was counted since the report that had it, instead of Since and Until.
	Cursor string
}

// Values returns the parameters of the URL.
func (q FlowQuery) Values() url.Values {
	v := make(url.Values)
	set := func(key, value string, given bool) {
		if given {
			v.Set(key, value)
		}
	}
	set("since", q.Since.UTC().Format(time.RFC3339), !q.Since.IsZero())
	set("until", q.Until.UTC().Format(time.RFC3339), !q.Until.IsZero())
	set("from", q.From, q.From != "")
	set("to", q.To, q.To != "")
	set("denied", "1", q.Denied)
	set("local", "1", q.Local)
	set("cursor", q.Cursor, q.Cursor != "")
	return v
}

// The verdicts of flows.
const (
	VerdictOK       = "ok"
	VerdictDenied   = "denied"    // by a rule, an invitation or the egress
	VerdictRefused  = "refused"   // by the server, or because a service has no task
	VerdictNoAnswer = "no-answer" // within ten seconds
	VerdictNoName   = "no-name"   // the name did not resolve
)

// The kinds of the ends of flows.
const (
	FlowService   = "service"
	FlowGuest     = "guest"
	FlowContainer = "container" // also a command of `ovnd run`, and a service of Compose
	FlowNode      = "node"      // its proxies and load balancers
	FlowOutside   = "outside"   // an address or a DNS name; "*" for many that were summed up
)

// A Flow sums up the connections that have the same ends, port and verdict.
type Flow struct {
	// From and To are names of that time. They begin with their kind and a colon, unless that is a service or outside.
	From string `json:"From"`
	To   string `json:"To"`
	// Port is the server's. It is 0 for many ports that were summed up, and for DNS questions.
	Port    uint16 `json:"Port"`
	Proto   string `json:"Proto"` // "tcp", "udp", "icmp" for pings to the outside, or empty for DNS questions
	Verdict string `json:"Verdict"`
	// Connections counts those that began in the time of the query. Bytes are payload in both directions, also of
	// earlier connections.
	Connections uint64    `json:"Connections"`
	Bytes       uint64    `json:"Bytes"`
	First       time.Time `json:"First"`
	Last        time.Time `json:"Last"`

	FromKind string `json:"FromKind"`
	ToKind   string `json:"ToKind"`
	// Sources are how a rule would list From, sorted. Clients of published ports have none.
	Sources []string `json:"Sources,omitempty"`
	// OpenerUnknown means that the node has missed the start of the connections, so From may be their server.
	OpenerUnknown bool `json:"OpenerUnknown,omitempty"`
	// Probe means that "ovnd check" has made the connections.
	Probe bool `json:"Probe,omitempty"`
	// WouldDeny means that only an audit has let the connections pass, or that a service's audited rules or hosts
	// do not allow them.
	WouldDeny bool `json:"WouldDeny,omitempty"`
	// Hosts are what a list of allowed hosts needs at Port for connections to the outside, according to the client's
	// node. They are empty if no list applies, or the row sums up many. They are nil in rows of version 0.6.
	Hosts []FlowHost `json:"Hosts,omitzero"`
	// Missing are the entries that the client's list lacks, if the connections were denied for that or would be.
	Missing []string `json:"Missing,omitempty"`
	// Proxy means that To is a proxy, behind which a list of allowed hosts does not hold.
	Proxy bool `json:"Proxy,omitempty"`
	// Origin is only in the answer of one node to a manager: the ID of another node that counts the flow too.
	Origin string `json:"Origin,omitempty"`
}

// A FlowHost is a name that a client has looked up or has sent by TLS, or an address that it has dialed.
type FlowHost struct {
	Name    string `json:"Name"`              // "?" for a name that no list can have
	Private bool   `json:"Private,omitempty"` // it has led to a private address, so no wildcard allows it
}

// PortText returns the port as rules write it, "*" for many, "ping", or "-" for none.
func (f Flow) PortText() string {
	text := fmt.Sprint(f.Port)
	switch {
	case f.Proto == "":
		return "-"
	case f.Proto == "icmp":
		return "ping"
	case f.Port == 0:
		text = "*"
	}
	if f.Proto != "tcp" {
		text += "/" + f.Proto
	}
	return text
}

// VerdictText returns the verdict with a remark in parentheses, if the flow has one.
func (f Flow) VerdictText() string {
	switch {
	case f.OpenerUnknown:
		return f.Verdict + " (opener unknown)"
	case f.Probe:
		return f.Verdict + " (check)"
	case f.WouldDeny:
		return f.Verdict + " (would be denied)"
	}
	return f.Verdict
}

// FlowReport is the answer to GET /ovnd/flows.
type FlowReport struct {
	Flows []Flow `json:"Flows"`
	// Swarm is set if the other nodes were asked. Otherwise the flows are those with an end on this node.
	Swarm bool `json:"Swarm"`
	// Warnings say what the flows lack, a sentence each: nodes that did not answer, logs that are off or damaged,
	// and connections beyond a limit.
	Warnings []string `json:"Warnings,omitempty"`
	// Cursor is for a later query, within a minute.
	Cursor string `json:"Cursor"`
}
