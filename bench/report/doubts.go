package report

import (
	"fmt"
	"slices"
	"strings"
)

// doubtsOf returns a line with the first warning or note that concerns a figure, if there is one: a picture may be shared without the report.
func (r *Report) doubtsOf(f *figure) []string {
	shown := f.shows
	if f.below != nil {
		shown = slices.Concat(shown, f.below.shows)
	}
	all := r.warnings(shown)
	for _, note := range r.Notes {
		if slices.ContainsFunc(shown, func(c column) bool { return r.concerns(note, c.benchmark) }) {
			all = append(all, note)
		}
	}
	if f.hasVague || f.below != nil && f.below.hasVague {
		all = slices.Insert(all, 0, unknownReason)
	}
	switch len(all) {
	case 0:
		return nil
	case 1:
		return []string{"! " + all[0]}
	}
	return []string{fmt.Sprintf("! 1 of %d warnings: %s", len(all), all[0])}
}

// noteTopics maps words in the notes of package bench to the metric that marks the benchmarks concerned.
var noteTopics = map[string]string{
	"buffers hide losses": "ndr", `"overdue"`: "overdue", "Gossip is simulated": "spread",
	"BBR paces": "throughput", "congestion control": "throughput",
}

// concerns reports whether a note bears on a benchmark's results. Notes are free text, so an unknown one does.
func (r *Report) concerns(note string, b *Benchmark) bool {
	if strings.Contains(note, "not measured") || strings.Contains(note, "left out") {
		return false
	}
	for words, metric := range noteTopics {
		if strings.Contains(note, words) {
			return b.metric(metric) != nil
		}
	}
	for _, s := range r.Subjects {
		if rest, ok := strings.CutPrefix(note, s.Name+", "); ok { // "SUBJECT, TEST: …"
			return strings.HasPrefix(rest, b.Name+":")
		}
	}
	return true
}
