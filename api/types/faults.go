package types

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// FaultRequest is the body of POST /ovnd/faults. The answer is a [Fault], once that is in force on all nodes, and
// then a [ProxyEvent] for each message. The fault lasts as long as the request, or until DELETE /ovnd/faults/{id},
// which answers when it has ended on all nodes.
type FaultRequest struct {
	// From and To are the two ends: services, tasks such as "db.1", commands or containers. "*" stands for any
	// text. ":PORT", ":PORT/tcp" or ":PORT/udp" limits the fault to the flows of that end's port.
	From string `json:"From"`
	To   string `json:"To"`
	// OneWay spares the packets from To to From.
	OneWay bool `json:"OneWay,omitempty"`

	// Cut drops all packets. It excludes the other effects.
	Cut bool `json:"Cut,omitempty"`
	// Delay holds each packet, and Jitter varies that time by up to so much either way. JSON has nanoseconds.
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
	// FromStack and ToStack are set if an end names services of that stack without its prefix.
	FromStack string `json:"FromStack,omitempty"`
	ToStack   string `json:"ToStack,omitempty"`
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
