package report

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// Markers around the generated section of a document.
const (
	SectionBegin = "<!-- performance: begin (generated: make performance) -->"
	SectionEnd   = "<!-- performance: end -->"
)

// ReplaceSection replaces the text between [SectionBegin] and [SectionEnd] in doc.
// The markers stay.
func ReplaceSection(doc, section []byte) ([]byte, error) {
	begin := bytes.Index(doc, []byte(SectionBegin+"\n"))
	end := bytes.Index(doc, []byte(SectionEnd))
	switch {
	case begin < 0 || end < begin:
		return nil, fmt.Errorf("no lines %q and, after it, %q", SectionBegin, SectionEnd)
	case bytes.Count(doc, []byte(SectionBegin)) > 1 || bytes.Count(doc, []byte(SectionEnd)) > 1:
		return nil, errors.New("more than one generated section")
	}
	begin += len(SectionBegin) + 1
	return slices.Concat(doc[:begin], section, doc[end:]), nil
}

// rowMetrics returns a benchmark's metrics in the section: the result and its cost. That is the whole machine's
// CPU time, if it was measured, because the kernel has no other.
func rowMetrics(b *Benchmark) []Metric {
	rows := slices.Clone(b.Metrics[:min(2, len(b.Metrics))])
	if i := b.hostCPUIndex(); i > 1 && rows[1].Name == ownCPU {
		rows[1] = b.Metrics[i]
	}
	return rows
}

// WriteMarkdown writes the report as a section of a README: machine and settings,
// the command that repeats the run, a table for each group, the cases where the
// kernel is faster, and warnings.
func (r *Report) WriteMarkdown(w io.Writer) error {
	r = r.forDisplay()
	var out bytes.Buffer
	fmt.Fprintf(&out, "Measured on %s with\n\n    %s\n\n", r.Run.Started.UTC().Format("2006-01-02"), r.Run.Command)
	writeWrapped(&out, "", escape(strings.Join(slices.Concat(r.machines(), r.Settings.facts()), ", "))+".")
	fmt.Fprintf(&out, "\n%s\n", escape(r.markdownLegend()))
	for _, group := range r.groups() {
		out.WriteByte('\n')
		r.writeMarkdownTable(&out, group)
	}
	out.WriteByte('\n')
	if b := r.headline(); b != nil {
		if cost := r.encryptionCost(b); cost != "" {
			out.WriteString(escape(cost) + "\n\n")
		}
	}
	r.writeKernelFaster(&out)
	if doubts := r.doubts(strings.Contains(out.String(), unknown)); len(doubts) > 0 {
		out.WriteString("\nLimits of these figures:\n\n")
		for _, s := range doubts {
			writeWrapped(&out, "- ", escape(s))
		}
	}
	_, err := w.Write(out.Bytes())
	return err
}

func (r *Report) markdownLegend() string {
	return fmt.Sprintf("Medians of %s, ± the 95 %% confidence interval. Each round measures all subjects in turn.",
		plural(r.Settings.Rounds, "round"))
}

// groups returns the benchmarks by group, in the report's order.
func (r *Report) groups() [][]*Benchmark {
	var out [][]*Benchmark
	at := make(map[string]int)
	for i := range r.Benchmarks {
		b := &r.Benchmarks[i]
		j, ok := at[b.Group]
		if !ok {
			j = len(out)
			at[b.Group] = j
			out = append(out, nil)
		}
		out[j] = append(out[j], b)
	}
	return out
}

// writeMarkdownTable writes a table with a column for each subject of the group.
func (r *Report) writeMarkdownTable(out *bytes.Buffer, group []*Benchmark) {
	var subjects []*Subject
	for i := range r.Subjects {
		s := &r.Subjects[i]
		if slices.ContainsFunc(group, func(b *Benchmark) bool { return b.result(s.Name) != nil }) {
			subjects = append(subjects, s)
		}
	}
	head, rule := "| "+escape(group[0].Group)+" |", "|---|"
	for _, s := range subjects {
		head += " " + escape(s.label()) + " |"
		rule += "--:|"
	}
	out.WriteString(head + "\n" + rule + "\n")
	var simulated []string
	for _, b := range group {
		for _, m := range rowMetrics(b) {
			if m.Better != Informative {
				r.writeMarkdownRow(out, b, &m, subjects)
			}
		}
		if b.Simulated != "" && !slices.Contains(simulated, b.Simulated) {
			simulated = append(simulated, b.Simulated)
		}
	}
	for _, s := range simulated {
		out.WriteByte('\n')
		writeWrapped(out, "", "Simulated: "+escape(s)+".")
	}
}

func (r *Report) writeMarkdownRow(out *bytes.Buffer, b *Benchmark, m *Metric, subjects []*Subject) {
	out.WriteString("| " + escape(r.title(b, "")+": "+m.label()) + " |")
	for _, s := range subjects {
		d := datumOf(s, b.result(s.Name), m)
		out.WriteString(" " + escape(d.short()) + " |")
	}
	out.WriteByte('\n')
}

// writeKernelFaster lists where the kernel is faster, with the ratio, and where
// there is no significant difference.
func (r *Report) writeKernelFaster(out *bytes.Buffer) {
	var faster, even []string
	compared := false
	for i := range r.Benchmarks {
		b := &r.Benchmarks[i]
		m := &b.Metrics[0]
		ours := r.best(b)
		if ours == nil || m.Better == Informative {
			continue
		}
		k := r.besideKernel(b, ours)
		compared = compared || k.compared
		if len(k.slower) > 0 {
			faster = append(faster, fmt.Sprintf("%s: %s is at %s", r.title(b, ""),
				r.subject(ours.Subject).label(), strings.Join(k.slower, " and ")))
		}
		for _, s := range k.same {
			even = append(even, r.title(b, "")+" ("+s+")")
		}
	}
	switch {
	case !compared:
		out.WriteString("This run has no baseline in the kernel.\n")
	case r.Settings.Rounds < fewestRounds:
		out.WriteString("This run has too few rounds for a comparison with the kernel.\n")
		return
	case len(faster) == 0:
		out.WriteString("The kernel is not significantly faster in any of these tests.\n")
	default:
		out.WriteString("Where the kernel is faster:\n\n")
		for _, s := range faster {
			writeWrapped(out, "- ", escape(s)+".")
		}
	}
	if len(even) > 0 {
		out.WriteByte('\n')
		writeWrapped(out, "", fmt.Sprintf("No significant difference from the kernel (p ≥ %g): %s.", Alpha, escape(strings.Join(even, "; "))))
	}
}

// best returns the best result of an ovnd subject in the benchmark.
func (r *Report) best(b *Benchmark) *Result {
	var best *Result
	m := &b.Metrics[0]
	for i := range b.Results {
		res := &b.Results[i]
		s := res.spread(m.Name)
		if r.subject(res.Subject).Kind != KindOvnd || s.N == 0 {
			continue
		}
		if best == nil || m.beats(s.Median, best.spread(m.Name).Median) {
			best = res
		}
	}
	return best
}

// beats reports whether the value a is better than b.
func (m *Metric) beats(a, b float64) bool {
	if m.Better == LowerIsBetter {
		return a < b
	}
	return a > b
}

// A kernelVerdict compares an ovnd subject with those of the kernel.
type kernelVerdict struct {
	compared bool     // with at least one of them
	slower   []string // ratios to those that are faster
	same     []string // those without a significant difference
}

func (r *Report) besideKernel(b *Benchmark, ours *Result) (k kernelVerdict) {
	m := &b.Metrics[0]
	for i := range r.Subjects {
		s := &r.Subjects[i]
		theirs := b.result(s.Name)
		ratio, ok := ours.ratio(theirs, m)
		if s.Kind != KindKernel || !ok {
			continue
		}
		k.compared = true
		switch {
		case !ratio.Significant():
			k.same = append(k.same, s.label())
		case m.beats(1, ratio.Median):
			k.slower = append(k.slower, ratio.withInterval()+" × "+s.label())
		}
	}
	return k
}

// escape escapes text for a Markdown table.
func escape(s string) string {
	return strings.NewReplacer(`\`, `\\`, "|", `\|`, "<", "&lt;", "*", `\*`, "_", `\_`, "`", "\\`", "[", `\[`).Replace(s)
}
