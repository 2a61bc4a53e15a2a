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
func (r *Report) rowMetrics(b *Benchmark) []Metric {
	if cost := r.fixedRateCost(b); cost != nil {
		return []Metric{b.Metrics[0], *cost}
	}
	rows := slices.Clone(b.Metrics[:min(2, len(b.Metrics))])
	if i := b.hostCPUIndex(); i > 1 && rows[1].Name == ownCPU {
		rows[1] = b.Metrics[i]
	}
	return rows
}

// WriteMarkdown writes the report as a section of a README: machine, settings and peers,
// the command that repeats the run, a table for each group, the cases where the
// kernel is faster, and warnings.
func (r *Report) WriteMarkdown(w io.Writer) error {
	r = r.forDisplay()
	var out bytes.Buffer
	fmt.Fprintf(&out, "Measured on %s with\n\n    %s\n\n", r.Run.Started.UTC().Format("2006-01-02"), r.Run.Command)
	writeWrapped(&out, "", escape(strings.Join(slices.Concat(r.machines(), r.Settings.facts()), ", "))+".")
	r.writeMarkdownPeers(&out)
	fmt.Fprintf(&out, "\n%s\n", escape(r.markdownLegend()))
	for _, group := range r.groups() {
		out.WriteByte('\n')
		r.writeMarkdownTable(&out, group)
	}
	out.WriteByte('\n')
	if b := r.headline(); b != nil {
		for _, sentence := range []string{r.encryptionCost(b), r.lostPackets(b)} {
			if sentence != "" {
				out.WriteString(escape(sentence) + "\n\n")
			}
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

func (r *Report) writeMarkdownPeers(out *bytes.Buffer) {
	for i, s := range r.peers() {
		if i == 0 {
			out.WriteByte('\n')
		}
		out.WriteString("- " + escape(s.withVersion()))
		if s.Options != "" {
			out.WriteString(": `" + strings.NewReplacer("`", "'", "\n", " ").Replace(s.Options) + "`")
		}
		out.WriteByte('\n')
	}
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
		for _, m := range r.rowMetrics(b) {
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
	var k kernelVerdicts
	for i := range r.Benchmarks {
		k.add(r, &r.Benchmarks[i])
	}
	switch {
	case !k.compared && len(k.unjudged) == 0:
		out.WriteString("This run has no baseline in the kernel.\n")
	case r.Settings.Rounds < fewestRounds:
		out.WriteString("This run has too few rounds for a comparison with the kernel.\n")
		return
	case len(k.faster) > 0:
		out.WriteString("Where the kernel is faster:\n\n")
		for _, s := range k.faster {
			writeWrapped(out, "- ", escape(s)+".")
		}
	case k.compared:
		out.WriteString("The kernel is not significantly faster in any of these tests.\n")
	}
	writeList(out, fmt.Sprintf("No significant difference from the kernel (p ≥ %g)", Alpha), k.even)
	writeList(out, "These tests cannot be compared with the kernel, because they have no figure that could differ", k.unjudged)
}

// writeList writes a paragraph with the items, if there are any.
func writeList(out *bytes.Buffer, lead string, items []string) {
	if len(items) > 0 {
		out.WriteByte('\n')
		writeWrapped(out, "", lead+": "+escape(strings.Join(items, "; "))+".")
	}
}

// kernelRival returns the result of ovnd that verdicts compare with the kernel's, or nil. It prefers plain
// ovnd, which does the work of kernel VXLAN: among similar subjects, noise decides which is the best.
func (r *Report) kernelRival(b *Benchmark) *Result {
	m := r.mainMetrics(b)[0]
	if plain := b.result(plainSubject); plain.spread(m.Name).N > 0 && r.subject(plainSubject).Kind == KindOvnd {
		return plain
	}
	var best *Result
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

// kernelVerdicts sort the comparisons of ovnd with the kernel by their outcome.
type kernelVerdicts struct {
	compared bool     // in at least one benchmark
	faster   []string // a sentence for each benchmark in which the kernel is faster
	even     []string // figures without a significant difference
	unjudged []string // benchmarks without a figure that could differ
}

func (k *kernelVerdicts) add(r *Report, b *Benchmark) {
	ours, title := r.kernelRival(b), r.title(b, "")
	var slower []string
	for _, s := range r.Subjects {
		theirs := b.result(s.Name)
		if s.Kind != KindKernel || len(ours.ratios(theirs, b.Metrics[0].Name)) == 0 {
			continue
		}
		findings := b.findings(ours, theirs, b.cpuAtFixedRate(hostCPU))
		if len(findings) == 0 {
			k.unjudged = append(k.unjudged, title+" ("+s.label()+")")
		}
		for _, f := range findings {
			k.compared = true
			if !f.ratio.Significant() {
				k.even = append(k.even, fmt.Sprintf("%s (%s of %s)", title, f.metric.noun(), s.label()))
			} else if f.metric.beats(1, f.ratio.Median) {
				slower = append(slower, f.clause(s.label()))
			}
		}
	}
	if len(slower) > 0 {
		k.faster = append(k.faster, fmt.Sprintf("%s: %s %s", title, r.subject(ours.Subject).label(), strings.Join(slower, ", and ")))
	}
}

// escape escapes text for a Markdown table.
func escape(s string) string {
	return strings.NewReplacer(`\`, `\\`, "|", `\|`, "<", "&lt;", "*", `\*`, "_", `\_`, "`", "\\`", "[", `\[`).Replace(s)
}
