package report

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/bench/report/canvas"
)

// WritePlots draws all figures into dir, each as an SVG and as a PNG file. The one
// named "summary" has the main result. It creates dir, and returns the names of the files.
func (r *Report) WritePlots(dir string) ([]string, error) {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return nil, err
	}
	r = r.forDisplay()
	var files []string
	for _, f := range append(slices.Concat(r.figures()...), r.summary()...) {
		f.footer = slices.Concat(f.footer, r.doubtsOf(&f), []string{r.origin()})
		var img bytes.Buffer
		if err := f.writePNG(&img); err != nil {
			return files, fmt.Errorf("%s.png: %w", f.name, err)
		}
		for ext, content := range map[string][]byte{".svg": []byte(f.svgFile()), ".png": img.Bytes()} {
			if err := os.WriteFile(filepath.Join(dir, f.name+ext), content, 0o666); err != nil {
				return files, err
			}
			files = append(files, f.name+ext)
		}
	}
	slices.Sort(files)
	return files, nil
}

// summary returns the figure of the main result, if it can be drawn.
func (r *Report) summary() []figure {
	b := r.headline()
	if b == nil {
		return nil
	}
	m := r.mainMetrics(b)[0]
	f := r.bars(b, m)
	if f == nil {
		return nil
	}
	f.name = "summary"
	f.footer = slices.Insert(f.footer, 0, "A bar is the median, a dot a round, and a whisker the 95 % confidence interval.")
	if back := r.reverse(b); back != nil {
		f.below = r.bars(back, &back.Metrics[0])
	} else if m != &b.Metrics[0] && b.hasSlowSubject() {
		f.below = r.bars(b, &b.Metrics[0])
	}
	return []figure{*f}
}

// origin says when and where the run took place, for a picture that is shared by itself.
func (r *Report) origin() string {
	return fmt.Sprintf("%s, %s. %s.", r.Run.Started.UTC().Format("2006-01-02"), plural(r.Settings.Rounds, "round"), strings.Join(r.machines(), "; "))
}

// figures returns the figures of each family, in order. Their names are unique.
func (r *Report) figures() [][]figure {
	families := r.families()
	out := make([][]figure, len(families))
	taken := make(map[string]bool)
	for i, family := range families {
		out[i] = r.figuresOf(family)
		for j := range out[i] {
			name := fileName(out[i][j].name)
			for n := 2; taken[name]; n++ {
				name = fileName(out[i][j].name) + "-" + strconv.Itoa(n)
			}
			taken[name] = true
			out[i][j].name = name
		}
	}
	return out
}

// figuresOf returns a family's figures, without empty ones.
func (r *Report) figuresOf(family []*Benchmark) []figure {
	b := family[0]
	var all []*figure
	if b.Varies == "" || len(family) == 1 {
		for _, m := range b.compared() {
			all = append(all, r.bars(b, m))
		}
		all = append(all, r.percentileCurves(b), r.intervalLines(b))
	} else {
		for _, m := range metrics(family) {
			all = append(all, r.scaleLines(family, m))
		}
	}
	var out []figure
	for _, f := range all {
		if f != nil {
			out = append(out, *f)
		}
	}
	return out
}

// bars returns a bar chart of one of the benchmark's metrics.
func (r *Report) bars(b *Benchmark, m *Metric) *figure {
	chart := barChart{caption: m.caption()}
	f := &figure{name: b.Key(), title: r.title(b, ""), shows: []column{{b, m}}}
	var says []string
	for i := range r.Subjects {
		s, res := &r.Subjects[i], b.result(r.Subjects[i].Name)
		spread := datumOf(s, res, m).spread
		if spread.N == 0 || max(spread.Max, -spread.Min) >= drawable {
			continue
		}
		says, f.hasVague = append(says, s.label()+" "+spread.median()), f.hasVague || spread.isVague()
		if s.Name == limitSubject && r.isLimit(b, m) {
			chart.limit = &spread
			f.footer = []string{fmt.Sprintf("The limit is %q, %s", s.label(), limitExplained)} // warnings use that name
			continue
		}
		if s.Name == limitSubject {
			f.footer = []string{fmt.Sprintf("%q is %s", s.label(), limitExplained)}
		}
		values, _ := res.values(m.Name)
		chart.bars = append(chart.bars, bar{s.label(), s.Kind == KindOvnd, values})
	}
	if len(chart.bars) == 0 {
		return nil
	}
	if m.Compared {
		f.name, f.title = f.name+"-"+m.Name, f.title+": "+m.noun()
	}
	f.desc = "Medians in " + m.caption() + ", with the 95 % confidence interval: " + strings.Join(says, ", ") + "."
	f.height, f.plot = chart.height(), chart
	return f
}

// The subject that shows the limit of the data plane's design.
const (
	limitSubject   = "pass-through"
	limitExplained = "a program that makes ovnd's system calls and does no other work."
)

// isLimit reports whether limitSubject is a limit in a metric: ovnd has results, and none is significantly better.
// A subject that bypasses the data plane can be.
func (r *Report) isLimit(b *Benchmark, m *Metric) bool {
	limit, hasOvnd := b.result(limitSubject), false
	for _, res := range b.Results {
		ratio, ok := res.ratio(limit, m)
		if !ok || r.subject(res.Subject).Kind != KindOvnd {
			continue
		}
		if ratio.Significant() && m.beats(ratio.Median, 1) {
			return false
		}
		hasOvnd = true
	}
	return hasOvnd && !limit.spread(m.Name).isUnknown()
}

// caption returns the metric's label for an axis.
func (m *Metric) caption() string {
	text := m.label()
	if m.Title != "" && !strings.Contains(m.Title, m.Unit) && !strings.Contains(m.Title, "/") { // "ns/packet" is a unit
		text += " (" + m.Unit + ")"
	}
	if m.Better != Informative {
		text += ", " + m.Better + " is better"
	}
	return text
}

// scaleLines plots a metric against the family's parameter.
func (r *Report) scaleLines(family []*Benchmark, m *Metric) *figure {
	varies := family[0].Varies
	var lines []line
	for i := range r.Subjects {
		var part []canvas.Point
		for _, b := range family {
			x, err := strconv.ParseFloat(b.Params[varies], 64)
			s := b.result(r.Subjects[i].Name).spread(m.Name)
			if err == nil && s.N > 0 && !s.isUnknown() && math.Abs(x) < drawable && math.Abs(s.Median) < drawable {
				part = append(part, canvas.Point{X: x, Y: s.Median})
			}
		}
		if len(part) < 2 {
			continue
		}
		slices.SortFunc(part, func(a, b canvas.Point) int { return cmp.Compare(a.X, b.X) })
		lines = append(lines, line{label: r.Subjects[i].label(), index: i, parts: [][]canvas.Point{part}})
	}
	lo, hi := extent(lines)
	flat := lo.Y == 0 && hi.Y == 0
	if len(lines) == 0 || hi.X-lo.X < 1/drawable || flat {
		return nil
	}
	x := axis{lo: lo.X, hi: hi.X, caption: varies, ticks: ticksAt(lines)}
	if varies == "size" || varies == "mtu" {
		x.caption += " in bytes"
	}
	if lo.X > 1/drawable && hi.X/lo.X >= 10 {
		x.log = true
	}
	y := linearAxis(m.caption(), lo.Y, hi.Y)
	if lo.Y > 1/drawable && hi.Y/lo.Y >= 20 {
		y = logAxis(m.caption(), lo.Y, hi.Y)
	}
	shows := make([]column, len(family))
	for i, b := range family {
		shows[i] = column{b, m}
	}
	b := family[0]
	return &figure{
		name: b.key(varies) + "-" + m.Name, title: r.title(b, varies) + ": " + m.label(),
		desc:   fmt.Sprintf("Medians of %s over %s from %s to %s.", m.caption(), varies, tickLabel(lo.X), tickLabel(hi.X)),
		height: linesHeight, plot: lineChart{x, y, lines, true}, shows: shows,
	}
}

// ticksAt returns a tick for each x of the lines, or the axis's own ticks if there
// are more than a dozen.
func ticksAt(lines []line) []tick {
	seen := make(map[float64]bool)
	var out []tick
	for _, l := range lines {
		for _, p := range slices.Concat(l.parts...) {
			if !seen[p.X] {
				seen[p.X] = true
				out = append(out, tick{p.X, tickLabel(p.X)})
			}
		}
	}
	if len(out) > 12 {
		return nil
	}
	return out
}

// percentileCurves plots round trips by percentile. The x axis is -log10(1 - p),
// which gives the rare ones as much space as the others.
func (r *Report) percentileCurves(b *Benchmark) *figure {
	var lines []line
	for i := range r.Subjects {
		if part := curve(b.result(r.Subjects[i].Name)); len(part) > 1 {
			lines = append(lines, line{label: r.Subjects[i].label(), index: i, parts: [][]canvas.Point{part}})
		}
	}
	lo, hi := extent(lines)
	if len(lines) == 0 || lo.Y <= 1/drawable || hi.Y > drawable {
		return nil
	}
	var ticks []tick
	for _, p := range []float64{50, 90, 99, 99.9, 99.99, 99.999} {
		if nines(p) <= hi.X+0.01 {
			ticks = append(ticks, tick{nines(p), strconv.FormatFloat(p, 'g', -1, 64) + " %"})
		}
	}
	x := axis{lo: nines(50), hi: hi.X, caption: "percentile", ticks: ticks}
	return &figure{
		name: b.Key() + "-latency", title: r.title(b, "") + ": latency by percentile",
		desc:   "Latency in microseconds by percentile, medians of the rounds.",
		height: linesHeight, plot: lineChart{x, logAxis("µs, lower is better", lo.Y, hi.Y), lines, true},
		shows: []column{{b, r.mainMetrics(b)[0]}},
	}
}

func nines(percent float64) float64 { return -math.Log10(1 - percent/100) }

// curve returns, for each percentile, the median of the rounds. It leaves out the
// maximum, which is a single sample.
func curve(res *Result) []canvas.Point {
	if res == nil {
		return nil
	}
	values := make(map[float64][]float64)
	rounds := 0
	for _, round := range res.Rounds {
		if round.Latency == nil {
			continue
		}
		rounds++
		for _, p := range round.Latency.Percentiles {
			if p.Percent >= 50 && p.Percent < 100 {
				values[p.Percent] = append(values[p.Percent], p.Value)
			}
		}
	}
	var out []canvas.Point
	for _, percent := range slices.Sorted(maps.Keys(values)) {
		if len(values[percent]) == rounds && !math.IsInf(nines(percent), 0) {
			out = append(out, canvas.Point{X: nines(percent), Y: Summarise(values[percent]).Median})
		}
	}
	return out
}

// intervalLines plots a metric over time, one round after the other. It uses the
// first metric that has intervals.
func (r *Report) intervalLines(b *Benchmark) *figure {
	at := slices.IndexFunc(b.Metrics, func(m Metric) bool { return b.hasIntervals(m.Name) })
	if at < 0 {
		return nil
	}
	m := &b.Metrics[at]
	var lines []line
	for i := range r.Subjects {
		if parts := timeline(b.result(r.Subjects[i].Name), m.Name); len(parts) > 0 {
			lines = append(lines, line{label: r.Subjects[i].label(), index: i, parts: parts})
		}
	}
	lo, hi := extent(lines)
	if len(lines) == 0 || hi.X > drawable || hi.X < 1/drawable || max(hi.Y, -lo.Y) > drawable {
		return nil
	}
	x := axis{lo: 0, hi: hi.X, caption: "seconds measured, rounds one after the other"}
	return &figure{
		name: b.Key() + "-intervals", title: r.title(b, "") + ": over time",
		desc:   fmt.Sprintf("%s in each interval of the %s.", m.caption(), plural(r.Settings.Rounds, "round")),
		height: linesHeight, plot: lineChart{x, linearAxis(m.caption(), lo.Y, hi.Y), lines, false},
		shows: []column{{b, m}},
	}
}

func (b *Benchmark) hasIntervals(metric string) bool {
	return slices.ContainsFunc(b.Results, func(res Result) bool { return len(timeline(&res, metric)) > 0 })
}

// timeline returns a line for each round. Each point is in the middle of its
// interval.
func timeline(res *Result, metric string) [][]canvas.Point {
	if res == nil {
		return nil
	}
	var out [][]canvas.Point
	start := 0.0
	for _, round := range res.Rounds {
		for _, in := range round.Intervals {
			if in.Metric != metric || len(in.Values) == 0 {
				continue
			}
			part := make([]canvas.Point, len(in.Values))
			for i, v := range in.Values {
				part[i] = canvas.Point{X: start + (float64(i)+0.5)*in.Seconds, Y: v}
			}
			out = append(out, part)
			start += float64(len(in.Values)) * in.Seconds
		}
	}
	return out
}

// fileName returns key with only letters, digits and "-", for use as a file name
// and as an element's ID.
func fileName(key string) string {
	name := strings.Map(func(c rune) rune {
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9':
			return c
		}
		return '-'
	}, key)
	if len(name) > 120 {
		name = name[:120]
	}
	return "plot-" + name
}
