package directory

import (
	"cmp"
	"fmt"
	"slices"
)

// MaxFallbackWarnings limits the lines that [WarnOfFallbacks] writes. One more line counts the other ports.
const MaxFallbackWarnings = 10

// A FallbackMove says that a claim changes its fallback port from At to To. 0 means no fallback port.
type FallbackMove struct {
	PortClaim
	To    uint16
	Where string // the nodes, in words

	more uint16 // the number of following ports that move in the same way
}

// WarnOfFallbacks returns the text of each move. It merges the moves of a range of ports.
func WarnOfFallbacks(moves []FallbackMove, text func(FallbackMove) string) (warnings []string) {
	moves = slices.Clone(moves)
	slices.SortFunc(moves, func(a, b FallbackMove) int {
		return cmp.Or(cmp.Compare(a.Owner.Name, b.Owner.Name), cmp.Compare(a.Where, b.Where),
			cmp.Compare(a.Port.Protocol, b.Port.Protocol), cmp.Compare(a.Port.Number, b.Port.Number), cmp.Compare(a.To, b.To))
	})
	for len(moves) > 0 && len(warnings) < MaxFallbackWarnings {
		m := moves[0]
		for moves = moves[1:]; len(moves) > 0 && moves[0] == m.next(); moves = moves[1:] {
			m.more++
		}
		warnings = append(warnings, text(m))
	}
	if len(moves) > 0 {
		warnings = append(warnings, fmt.Sprintf(`Not listed: %d more of these ports. "ovnd status" and "docker ps" show a node's fallback ports`, len(moves)))
	}
	return warnings
}

// next returns the move that would continue the range of m.
func (m FallbackMove) next() FallbackMove {
	step := m.more + 1
	m.more = 0
	for _, number := range []*uint16{&m.Port.Number, &m.At, &m.To} {
		if *number != 0 {
			*number += step
		}
	}
	return m
}

// IsRange reports whether m has several ports.
func (m FallbackMove) IsRange() bool { return m.more > 0 }

// Span formats the port first as "80", or as "80-90" if m is a range.
func (m FallbackMove) Span(first uint16) string {
	if m.IsRange() {
		return fmt.Sprintf("%d-%d", first, first+m.more)
	}
	return fmt.Sprint(first)
}

// Ports is Span after the word "port" or "ports".
func (m FallbackMove) Ports(first uint16) string {
	if m.IsRange() {
		return "ports " + m.Span(first)
	}
	return "port " + m.Span(first)
}

// DescribeFallbacks returns the warning for a user whose command moves the fallback port of another service or container.
func DescribeFallbacks(m FallbackMove) string {
	who := "Service " + m.Owner.Name
	if m.Owner.IsContainer {
		who = "Container " + m.Owner.Name
	} else if m.Owner.Name == "" {
		who = "A service that is starting"
	}
	own, from, to := fmt.Sprintf("%s/%s", m.Ports(m.Port.Number), m.Port.Protocol), m.Ports(m.At), m.Ports(m.To)
	switch {
	case m.To == 0:
		return fmt.Sprintf("%s loses %s on %s, and is no longer reachable there: no fallback is left for its %s. To undo that, stop publishing %s", who, from, m.Where, own, from)
	case m.At == 0:
		return fmt.Sprintf("%s is reachable again on %s, at %s: that is the fallback for its %s", who, m.Where, to, own)
	case m.To < m.At:
		return fmt.Sprintf("%s moves back from %s to %s on %s: that is the fallback for its %s", who, from, to, m.Where, own)
	}
	return fmt.Sprintf("%s moves from %s to %s on %s: that is the next fallback for its %s. To undo that, stop publishing %s", who, from, to, m.Where, own, from)
}
