package flowlog

import (
	"strings"

	"github.com/ovnd/ovnd/internal/policy"
)

// A Decision records how a task's guard has judged a connection to the outside, or a DNS question. A task without a
// list of allowed hosts gets decisions too, in which no host is lacking.
type Decision struct {
	// Made is false in the rows of version 0.6, and for clients without a guard.
	Made bool
	// Host is the name of a question. For a connection it is the name whose DNS answer had the address, or else the
	// address. It is empty if no list applies, and in rows that were summed up.
	Host    string
	Private bool   // Host has led to a private address
	TLSName string // empty: none

	LacksHost, LacksTLSName bool // the task's list, whether enforced or audited, lacks the name

	// Proxy means that the connection began with a request to a proxy, so the list does not see its real server.
	Proxy bool
}

// Lacks reports whether the task's list denies the connection, or would deny it if the list were not only audited.
func (d Decision) Lacks() bool { return d.LacksHost || d.LacksTLSName }

// Needs returns all entries that a list needs for the connection, and the entries that the task's list lacked.
func (d Decision) Needs(protocol uint8, port uint16) (all, lacking []policy.Need) {
	add := func(n policy.Need, lacks bool) {
		all = append(all, n)
		if lacks {
			lacking = append(lacking, n)
		}
	}
	if d.Host != "" {
		add(policy.Need{Host: d.Host, Protocol: protocol, Port: port, Private: d.Private}, d.LacksHost)
	}
	if d.TLSName != "" && d.TLSName != d.Host {
		add(policy.Need{Host: d.TLSName, Protocol: protocol, Port: port}, d.LacksTLSName)
	}
	return all, lacking
}

// summed returns the decision for a row that stands for many ports or hosts.
func (d Decision) summed() Decision { return Decision{Made: d.Made, LacksHost: d.Lacks()} }

// In a file a decision is "+FLAGS HOST TLSNAME". It takes the place of the origin, which a row to the outside lacks.
const decisionMark = "+"

// flags returns the fields that are letters in a file.
func (d *Decision) flags() (letters string, fields []*bool) {
	return "phtx", []*bool{&d.Private, &d.LacksHost, &d.LacksTLSName, &d.Proxy}
}

// originField returns the origin or the decision as one string of a file.
func (e *Edge) originField() string {
	if !e.Decision.Made {
		return e.Origin
	}
	set := []byte(decisionMark)
	letters, fields := e.Decision.flags()
	for i, field := range fields {
		if *field {
			set = append(set, letters[i])
		}
	}
	return string(set) + " " + e.Decision.Host + " " + e.Decision.TLSName
}

// setOriginField is the inverse of originField. It ignores unknown letters and further words.
func (e *Edge) setOriginField(field string) {
	words := strings.Split(field, " ")
	if len(words) < 3 || !strings.HasPrefix(field, decisionMark) {
		e.Origin = field
		return
	}
	e.Decision = Decision{Made: true, Host: words[1], TLSName: words[2]}
	letters, fields := e.Decision.flags()
	for i, field := range fields {
		*field = strings.IndexByte(words[0], letters[i]) >= 0
	}
}
