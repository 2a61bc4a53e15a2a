package netem

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// This file describes injected faults. The API's types are aliases of these types, because the switch applies faults, and
// must not link the Docker types that the API imports.

// A FaultRequest asks for a fault between two ends.
type FaultRequest struct {
	// From and To are the two ends: services, tasks such as "db.1", commands or containers. "*" stands for any
	// text. ":PORT", ":PORT/tcp" or ":PORT/udp" limits the fault to the flows of that end's port.
	// An end may be a group, with commas between its members; each has its own port. A member of To may be a host
	// outside: a name with a dot, an address or a subnet.
	From string `json:"From"`
	To   string `json:"To"`
	// OneWay leaves the packets from To to From unaffected.
	OneWay bool `json:"OneWay,omitempty"`

	// Cut drops all packets. It cannot be combined with the other effects.
	Cut bool `json:"Cut,omitempty"`
	// Reset ends the open TCP connections, and refuses new connections, datagrams and pings. It cannot be combined with the
	// other effects or with OneWay.
	Reset bool `json:"Reset,omitempty"`
	// Delay holds each packet back. Jitter is the most by which that delay varies, up or down. In JSON both are nanoseconds.
	Delay  time.Duration `json:"Delay,omitempty"`
	Jitter time.Duration `json:"Jitter,omitempty"`
	// Loss is the share of packets that are lost, from 0 to 1.
	Loss float64 `json:"Loss,omitempty"`
	// Rate limits each direction between two tasks, in bits of IP packets per second. 0: unlimited.
	Rate uint64 `json:"Rate,omitempty"`
	// Seed makes Loss and Jitter repeatable. nil: the manager picks one.
	Seed *uint64 `json:"Seed,omitempty"`
}

// A Fault is a fault that is in force.
type Fault struct {
	ID string `json:"Id"`
	FaultRequest
	// FromStack and ToStack name a stack if the end names that stack's services without their prefix. For a group they have
	// one entry for each member, separated by commas.
	FromStack string `json:"FromStack,omitempty"`
	ToStack   string `json:"ToStack,omitempty"`
	// Outside is set if To has a host outside.
	Outside *FaultOutside `json:"Outside,omitempty"`
}

// FaultOutside describes the hosts outside that are members of a fault's second end.
type FaultOutside struct {
	// Hosts maps each host's name, in lower case, to the addresses that the manager has resolved for it. The fault also
	// applies to the addresses that a task resolves for the name.
	Hosts map[string][]netip.Addr `json:"Hosts,omitempty"`
}

// FaultCounts counts the wire packets that a fault has affected, in both directions.
type FaultCounts struct {
	// Packets counts all packets to which the fault applied. Dropped counts those that it dropped or refused.
	Packets uint64 `json:"Packets"`
	Dropped uint64 `json:"Dropped"`
	// Overflowed is the part of Dropped that the fault should have delayed, but had no room to queue.
	Overflowed uint64 `json:"Overflowed"`
}

// String describes the fault, as in "between api and db:5432: delay 100ms, loss 2%, seed 7".
func (f FaultRequest) String() string {
	if f.OneWay {
		return fmt.Sprintf("from %s to %s: %s", f.From, f.To, f.effects())
	}
	return fmt.Sprintf("between %s and %s: %s", f.From, f.To, f.effects())
}

func (f FaultRequest) effects() string {
	if f.Cut {
		return "cut"
	}
	if f.Reset {
		return "reset"
	}
	var list []string
	if f.Delay > 0 {
		list = append(list, "delay "+f.Delay.String())
	}
	if f.Jitter > 0 {
		list = append(list, "jitter "+f.Jitter.String())
	}
	if f.Loss > 0 {
		list = append(list, fmt.Sprintf("loss %.6g%%", 100*f.Loss))
	}
	if f.Rate > 0 {
		list = append(list, "rate "+rateText(f.Rate))
	}
	isRandom := f.Jitter > 0 || f.Loss > 0
	if isRandom && f.Seed != nil {
		list = append(list, fmt.Sprint("seed ", *f.Seed))
	}
	return strings.Join(list, ", ")
}

// rateText writes bits per second as tc does.
func rateText(rate uint64) string {
	value, units := float64(rate), []string{"bit", "kbit", "mbit", "gbit"}
	for value >= 1000 && len(units) > 1 {
		value, units = value/1000, units[1:]
	}
	return strconv.FormatFloat(value, 'g', 6, 64) + units[0]
}
