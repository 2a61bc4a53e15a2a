package report

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// tableWidth is the width of notes in characters. Tables are as wide as their
// cells.
const tableWidth = 100

// WriteTable writes the report as text for a terminal: medians with their confidence
// intervals, the medians of the rounds' ratios to each baseline, and some sentences that sum them up.
func (r *Report) WriteTable(w io.Writer) error {
	r = r.forDisplay()
	var out bytes.Buffer
	r.writeHead(&out)
	title := ""
	for _, group := range r.tables() {
		out.WriteByte('\n')
		if group.title != title {
			title = group.title
			out.WriteString(title + "\n")
		}
		writeCells(&out, group.rows)
		if group.simulated != "" {
			writeWrapped(&out, "  simulated: ", group.simulated)
		}
	}
	r.writeOverview(&out)
	if len(r.Benchmarks) > 0 {
		out.WriteByte('\n')
		writeWrapped(&out, "", r.legend())
	}
	for _, s := range r.doubts(r.hasVague()) {
		writeWrapped(&out, "! ", s)
	}
	for i, s := range r.answer() {
		if i == 0 {
			out.WriteByte('\n')
		}
		writeWrapped(&out, "", s)
	}
	_, err := w.Write(out.Bytes())
	return err
}

// legend explains the symbols in the tables.
func (r *Report) legend() string {
	text := "Medians of " + plural(r.Settings.Rounds, "round")
	if r.Settings.WindowSeconds > 0 {
		text += fmt.Sprintf(" of %g s", r.Settings.WindowSeconds)
	}
	text += "; ±: the 95 % confidence interval."
	if r.hasBaselines() {
		text += fmt.Sprintf(" ×: median of the rounds' ratios; ~: not significant (paired t-test, p ≥ %g).", Alpha)
	}
	return text
}

func (r *Report) hasBaselines() bool {
	return slices.ContainsFunc(r.Subjects, func(s Subject) bool { return s.Baseline })
}

func (r *Report) writeHead(out *bytes.Buffer) {
	fmt.Fprintf(out, "%s, %s, %s\n", r.Run.program(), r.Run.Started.UTC().Format("2006-01-02 15:04 UTC"),
		r.took())
	for _, s := range r.machines() {
		writeWrapped(out, "", s)
	}
	if facts := r.Settings.facts(); len(facts) > 0 {
		writeWrapped(out, "", strings.Join(facts, ", "))
	}
	for _, s := range r.peers() {
		writeWrapped(out, "", strings.TrimSuffix(s.withVersion()+": "+s.Options, ": "))
	}
}

// peers returns the subjects that are other programs, whose results depend on their version and options.
func (r *Report) peers() []Subject {
	return slices.DeleteFunc(slices.Clone(r.Subjects), func(s Subject) bool { return s.Kind != KindPeer || s.Version+s.Options == "" })
}

func (s *Subject) withVersion() string {
	if s.Version == "" {
		return s.label()
	}
	return s.label() + " (" + s.Version + ")"
}

func (run *Run) program() string { return "ovnd " + run.Version }

// machines returns a line for each machine of the run.
func (r *Report) machines() []string {
	lines := []string{strings.Join(r.Machine.facts(), ", ")}
	if r.Peer != nil {
		lines = append(lines, "peer: "+strings.Join(r.Peer.facts(), ", "))
	}
	return lines
}

// facts describes the machine, for one line.
func (m *Machine) facts() []string {
	out := []string{m.CPU, plural(m.Cores, "core")}
	if m.MemoryBytes > 0 {
		out = append(out, fmt.Sprintf("%.1f GiB", float64(m.MemoryBytes)/(1<<30)))
	}
	out = append(out, "Linux "+m.Kernel, m.Go+" "+m.Arch)
	if m.Governor != "" {
		out = append(out, "governor "+m.Governor)
	}
	if m.Virtualization != "" && m.Virtualization != "none" {
		out = append(out, "virtual ("+m.Virtualization+")")
	}
	return append(out, fmt.Sprintf("load %.2f", m.LoadBefore))
}

// facts describes the settings, for one line.
func (s *Settings) facts() []string {
	var out []string
	if s.Underlay != "" {
		out = append(out, "underlay "+s.Underlay)
	}
	if s.Link != "" {
		out = append(out, "link "+s.Link)
	}
	if s.Impairment != "" {
		out = append(out, s.Impairment)
	}
	if s.MTU > 0 {
		out = append(out, fmt.Sprintf("MTU %d", s.MTU))
	}
	if s.ReceiveBuffer > 0 {
		out = append(out, fmt.Sprintf("socket buffers up to %d KiB in and %d KiB out", s.ReceiveBuffer>>10, s.SendBuffer>>10))
	}
	if s.Congestion != "" {
		out = append(out, s.Congestion)
	}
	if len(s.Offloads) > 0 {
		out = append(out, "offloads "+strings.Join(s.Offloads, " "))
	}
	if s.Generator != "" {
		out = append(out, "traffic by "+s.Generator)
	}
	if s.Integrity {
		out = append(out, "every byte compared")
	}
	return out
}

// A table shows one benchmark with a row for each subject, or several benchmarks
// that differ in one parameter.
type table struct {
	title     string
	simulated string
	rows      [][]string // the first one is the head
}

// families groups successive benchmarks that differ only in the parameter that they
// vary by.
func (r *Report) families() [][]*Benchmark {
	var out [][]*Benchmark
	at := make(map[string]int)
	for i := range r.Benchmarks {
		b := &r.Benchmarks[i]
		if b.Varies == "" {
			out = append(out, []*Benchmark{b})
			continue
		}
		key := b.Varies + " " + b.key(b.Varies)
		if j, ok := at[key]; ok {
			out[j] = append(out[j], b)
			continue
		}
		at[key] = len(out)
		out = append(out, []*Benchmark{b})
	}
	return out
}

func (r *Report) tables() []table {
	families := r.families()
	out := make([]table, 0, len(families))
	for _, family := range families {
		b := family[0]
		next := table{title: r.title(b, b.Varies), simulated: b.Simulated, rows: r.rows(family)}
		if len(r.Subjects) > 1 || b.Varies != "" {
			out = append(out, next)
			continue
		}
		// With a single subject, benchmarks are rows of one table as long as they
		// have the same columns.
		next.rows[0][0] = ""
		for _, row := range next.rows[1:] {
			row[0] = next.title
		}
		next.title = groupTitle(b.Group) + ": " + r.Subjects[0].label()
		if last := len(out) - 1; last >= 0 && out[last].title == next.title && slices.Equal(out[last].rows[0], next.rows[0]) {
			out[last].rows = append(out[last].rows, next.rows[1:]...)
			continue
		}
		out = append(out, next)
	}
	return out
}

// title returns the benchmark's title with its parameters, except one and those
// that the settings give for all benchmarks.
func (r *Report) title(b *Benchmark, without string) string {
	title := b.Title
	if title == "" {
		title = b.Group + " " + b.Name
	}
	var params []string
	for _, k := range slices.Sorted(maps.Keys(b.Params)) {
		isDefault := k == "mtu" && b.Params[k] == strconv.Itoa(r.Settings.MTU)
		if k != without && !isDefault {
			params = append(params, k+" "+b.Params[k])
		}
	}
	if len(params) > 0 {
		title += " (" + strings.Join(params, ", ") + ")"
	}
	return title
}

// metrics returns the metrics of all the benchmarks, in order.
func metrics(family []*Benchmark) []*Metric {
	var out []*Metric
	seen := make(map[string]bool)
	for _, b := range family {
		for i := range b.Metrics {
			if m := &b.Metrics[i]; !seen[m.Name] {
				seen[m.Name] = true
				out = append(out, m)
			}
		}
	}
	return out
}

// baselines returns the baselines that at least one of the benchmarks has a result
// for.
func (r *Report) baselines(family []*Benchmark) []*Subject {
	var out []*Subject
	for i := range r.Subjects {
		s := &r.Subjects[i]
		if s.Baseline && slices.ContainsFunc(family, func(b *Benchmark) bool { return b.result(s.Name) != nil }) {
			out = append(out, s)
		}
	}
	return out
}

// A datum is the content of a table's cell: a text, the values of a metric, or the
// ratio to a baseline.
type datum struct {
	text   string
	spread Spread
	exact  bool
	ratio  *Ratio
}

// datumOf returns a subject's values of a metric. The kernel has no processes, so their CPU time is left empty.
func datumOf(s *Subject, res *Result, m *Metric) datum {
	d := datum{text: none, spread: res.spread(m.Name), exact: m.Exact}
	if s.Kind == KindKernel && strings.HasPrefix(m.Name, "cpu") && d.spread.Max == 0 {
		d.spread = Spread{}
	}
	return d
}

// grid returns the content of a family's table. Ratios follow the metric that they
// are calculated from.
func (r *Report) grid(family []*Benchmark) (head []string, rows [][]datum) {
	columns, bases := metrics(family), r.baselines(family)
	head = []string{"subject"}
	if family[0].Varies != "" {
		head = append(head, family[0].Varies)
	}
	for i, m := range columns {
		head = append(head, m.label())
		if i > 0 && !m.Compared {
			continue
		}
		for _, base := range bases {
			head = append(head, "× "+base.label())
		}
	}
	for i := range r.Subjects {
		s := &r.Subjects[i]
		for _, b := range family {
			if res := b.result(s.Name); res != nil {
				rows = append(rows, b.gridRow(s, res, columns, bases))
			}
		}
	}
	return head, rows
}

func (b *Benchmark) gridRow(s *Subject, res *Result, columns []*Metric, bases []*Subject) []datum {
	row := []datum{{text: s.label()}}
	if b.Varies != "" {
		row = append(row, datum{text: b.Params[b.Varies]})
	}
	for i, m := range columns {
		value := datumOf(s, res, m)
		row = append(row, value)
		if i > 0 && !m.Compared {
			continue
		}
		for _, base := range bases {
			d := datum{text: none}
			if ratio, ok := res.ratio(b.result(base.Name), m); ok && base.Name != s.Name && value.spread.N > 0 {
				d.ratio = &ratio
			}
			row = append(row, d)
		}
	}
	return row
}

const none = "–" // an empty cell

// rows returns a family's table for a terminal, with the head as first row.
func (r *Report) rows(family []*Benchmark) [][]string {
	head, grid := r.grid(family)
	rows := make([][]string, 0, 1+len(grid))
	rows = append(rows, head)
	for _, data := range grid {
		row := make([]string, len(data))
		for i, d := range data {
			row[i] = d.short()
		}
		rows = append(rows, row)
	}
	return rows
}

// short formats the datum as explained in the legend.
func (d *datum) short() string {
	switch {
	case d.ratio != nil && d.ratio.Significant():
		return cell(d.ratio.Spread, false)
	case d.ratio != nil:
		return cell(d.ratio.Spread, false) + " ~"
	case d.spread.N > 0:
		return cell(d.spread, d.exact)
	}
	return d.text
}

func cell(s Spread, exact bool) string {
	half := 100 * s.margin()
	if exact || s.N == 1 || half < 0.5 {
		return number(s.Median)
	}
	switch {
	case s.isUnknown():
		return unknown
	case s.isVague():
		return number(s.Median) + " ±" + unknown
	}
	return fmt.Sprintf("%s ±%.0f%%", number(s.Median), half)
}

// writeCells writes aligned columns: the first to the left, the others to the
// right. A head that is wider than its column takes two lines.
func writeCells(out *bytes.Buffer, rows [][]string) {
	widths := make([]int, len(rows[0]))
	for _, row := range rows[1:] {
		for i, c := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(c))
		}
	}
	upper, lower := make([]string, len(widths)), make([]string, len(widths))
	for i, c := range rows[0] {
		upper[i], lower[i] = splitHead(c, widths[i])
		widths[i] = max(widths[i], utf8.RuneCountInString(upper[i]), utf8.RuneCountInString(lower[i]))
	}
	if strings.Join(upper, "") != "" {
		writeRow(out, upper, widths)
	}
	writeRow(out, lower, widths)
	for _, row := range rows[1:] {
		writeRow(out, row, widths)
	}
}

func writeRow(out *bytes.Buffer, row []string, widths []int) {
	padded := make([]string, len(row))
	for i, c := range row {
		pad := strings.Repeat(" ", widths[i]-utf8.RuneCountInString(c))
		if i == 0 {
			padded[i] = "  " + c + pad
		} else {
			padded[i] = pad + c
		}
	}
	out.WriteString(strings.TrimRight(strings.Join(padded, "  "), " ") + "\n")
}

// splitHead splits a head that is wider than width at the blank that makes it
// narrowest.
func splitHead(head string, width int) (upper, lower string) {
	lower = head
	least := utf8.RuneCountInString(head)
	if least <= width {
		return "", head
	}
	for i, c := range head {
		if c != ' ' {
			continue
		}
		a, b := head[:i], head[i+1:]
		if wide := max(utf8.RuneCountInString(a), utf8.RuneCountInString(b)); wide < least {
			upper, lower, least = a, b, wide
		}
	}
	return upper, lower
}

// writeWrapped writes text in lines of at most tableWidth characters. All lines but
// the first are indented by two.
func writeWrapped(out *bytes.Buffer, prefix, text string) {
	line := prefix
	for i, word := range strings.Fields(text) {
		switch {
		case i == 0:
			line += word
		case utf8.RuneCountInString(line)+1+utf8.RuneCountInString(word) > tableWidth:
			out.WriteString(line + "\n")
			line = "  " + word
		default:
			line += " " + word
		}
	}
	out.WriteString(line + "\n")
}

// number formats v with at least three digits, large values as 12.4k, 1.21M or 3.02G.
func number(v float64) string {
	a := math.Abs(v)
	switch {
	case a == 0:
		return "0"
	case a >= 1e13 || a < 1e-4:
		return fmt.Sprintf("%.2e", v)
	case a >= 1e9:
		return digits(v/1e9) + "G"
	case a >= 1e6:
		return digits(v/1e6) + "M"
	case a >= 1e5:
		return digits(v/1e3) + "k"
	case a < 1:
		return fmt.Sprintf("%#.3g", v)
	default:
		return digits(v)
	}
}

func digits(v float64) string {
	switch a := math.Abs(v); {
	case a >= 99.95:
		return fmt.Sprintf("%.0f", v)
	case a >= 9.995:
		return fmt.Sprintf("%.1f", v)
	default:
		return fmt.Sprintf("%.2f", v)
	}
}

func plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}
