package e2e

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// A streamFinding is a kind of difference on a way.
type streamFinding struct{ what, way string }

// A streamExample describes the first connection with a finding, and has the numbers of all such histories by their kind.
type streamExample struct {
	text    string
	numbers map[string][]int
}

func (s *streamSearch) timeReset(way string, took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if took > s.slowest {
		s.slowest, s.slowestWay = took, way
	}
}

func (s *streamSearch) record(way string, phase streamPhase, h streamHistory, f streamFailure) {
	s.mu.Lock()
	defer s.mu.Unlock()
	finding := streamFinding{f.kind, way}
	if s.findings[finding] == nil {
		s.findings[finding] = &streamExample{numbers: make(map[string][]int), text: fmt.Sprintf(
			"OVND_SEED=%d OVND_HISTORY=%d, in the phase %q (%v): %s\nclient: %v\nserver: %v",
			s.seed, h.number, phase.name, phase.line, f.detail, h.scripts[0], h.scripts[1])}
	}
	numbers := s.findings[finding].numbers
	numbers[h.kind.name] = append(numbers[h.kind.name], h.number)
}

// report fails the test once for each kind of difference on each way.
func (s *streamSearch) report() {
	s.t.Logf("%d connections on %d ways; the slowest reset in time took %v (%s)", s.connections, len(s.ways), s.slowest.Round(time.Millisecond), s.slowestWay)
	if s.connections == 0 {
		s.t.Error("the environment variables choose no connection")
	}
	byKind := func(a, b streamFinding) int { return cmp.Or(cmp.Compare(a.what, b.what), cmp.Compare(a.way, b.way)) }
	for _, finding := range slices.SortedFunc(maps.Keys(s.findings), byKind) {
		example := s.findings[finding]
		var counts []string
		total := 0
		for _, kind := range slices.Sorted(maps.Keys(example.numbers)) {
			numbers := example.numbers[kind]
			total += len(numbers)
			counts = append(counts, fmt.Sprintf("%d of %q, such as %d", len(numbers), kind, numbers[:min(len(numbers), 3)]))
		}
		say := s.t.Errorf
		if finding.what == lateReset && total <= 2+s.connections/len(s.ways)/500 {
			say = s.t.Logf
		}
		say("%s, on %s:\n%s\n%s", finding.what, finding.way, strings.Join(counts, "\n"), example.text)
	}
}
