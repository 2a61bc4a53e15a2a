package report

import (
	"bytes"
	"cmp"
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"strings"
	"time"
)

//go:embed page.tmpl
var pageText string

// WriteHTML writes the report as one self-contained page: it loads no scripts,
// fonts or other files. old is an older run to compare with, or nil.
func (r *Report) WriteHTML(w io.Writer, old *Report) error {
	// Parsed here, not when a program that imports this package starts.
	tmpl, err := template.New("page").Parse(pageText)
	if err != nil {
		return err
	}
	p := r.forDisplay().page()
	if old != nil {
		p.Comparison = newPageComparison(Compare(old, r))
	}
	var out bytes.Buffer
	if err := tmpl.Execute(&out, p); err != nil {
		return err
	}
	_, err = w.Write(out.Bytes())
	return err
}

// A page is the data of page.tmpl.
type page struct {
	Title, Program, Started, Took string
	Machine, Features, Settings   string
	Legend                        string
	FigureCSS                     template.CSS
	Report                        *Report
	Doubts                        []string
	Overview                      pageTable
	Groups                        []pageGroup
	Subjects                      pageTable
	Comparison                    *pageComparison
}

type pageGroup struct {
	name     string // as in the report
	Name     string
	Families []pageFamily
}

type pageFamily struct {
	ID, Title, Simulated string
	Figures              []template.HTML
	Table                pageTable
}

type pageTable struct {
	Caption string
	Head    []string
	Rows    [][]pageCell
}

// A pageCell has a text and, below it, the range of the values.
type pageCell struct{ Text, Range string }

type pageComparison struct {
	Summary string
	Doubts  []string
	Tables  []pageTable
}

func (r *Report) page() *page {
	figures := r.figures()
	p := &page{
		Title:     "ovnd: benchmarks of " + r.Run.Started.UTC().Format("2006-01-02"),
		Program:   r.Run.program(),
		Started:   r.Run.Started.UTC().Format("2006-01-02 15:04 UTC"),
		Took:      r.took().String(),
		Machine:   strings.Join(r.Machine.facts(), ", "),
		Features:  strings.Join(r.Machine.CPUFeatures, " "),
		Settings:  strings.Join(r.Settings.facts(), ", "),
		Legend:    r.pageLegend(),
		FigureCSS: template.CSS(figureCSS()),
		Report:    r,
		Doubts:    r.doubts(r.hasVague()),
		Overview:  r.pageOverview(),
		Subjects:  r.pageSubjects(),
	}
	for i, family := range r.families() {
		b := family[0]
		f := pageFamily{
			ID: fmt.Sprintf("benchmark-%d", i), Title: r.title(b, b.Varies), Simulated: b.Simulated, Table: r.pageTable(family),
		}
		for _, fig := range figures[i] {
			fig.untitled = fig.title == f.Title                     // the page shows it above the figure
			f.Figures = append(f.Figures, template.HTML(fig.svg())) // all text in it is escaped
		}
		if n := len(p.Groups); n == 0 || p.Groups[n-1].name != b.Group {
			p.Groups = append(p.Groups, pageGroup{name: b.Group, Name: groupTitle(b.Group)})
		}
		g := &p.Groups[len(p.Groups)-1]
		g.Families = append(g.Families, f)
	}
	return p
}

// groupTitle returns the heading of a group of benchmarks.
func groupTitle(group string) string {
	titles := map[string]string{
		"path": "Between two nodes", "vip": "Services and their virtual addresses", "dns": "Names",
		"encap": "CPU time of a packet, in memory", "scale": "Large networks",
	}
	if title, ok := titles[group]; ok {
		return title
	}
	return group
}

// pageOverview returns the overview with the range of each value.
func (r *Report) pageOverview() pageTable {
	t := pageTable{Caption: "Medians; details and plots are below", Head: []string{""}}
	for _, s := range r.Subjects {
		t.Head = append(t.Head, s.label())
	}
	for _, o := range r.overview() {
		row := []pageCell{{Text: o.title, Range: o.unit()}}
		for _, d := range o.data {
			median, spread, _ := strings.Cut(d.short(), " ")
			row = append(row, pageCell{Text: median, Range: spread})
		}
		t.Rows = append(t.Rows, row)
	}
	return t
}

func (r *Report) pageLegend() string {
	text := "Medians of " + plural(r.Settings.Rounds, "round")
	if r.Settings.WindowSeconds > 0 {
		text += fmt.Sprintf(" of %g s", r.Settings.WindowSeconds)
	}
	text += ", and below them the 95 % confidence interval. In plots a dot is a round."
	if r.hasBaselines() {
		text += fmt.Sprintf(" ×: median of the rounds' ratios, with the p of a paired t-test: if p is %g or more, the difference may be due to chance.", Alpha)
	}
	return text
}

// took returns the duration of the run.
func (r *Report) took() time.Duration {
	return time.Duration(r.Run.Seconds * float64(time.Second)).Round(time.Second)
}

// pageTable returns the terminal's table with more details: confidence intervals and p-values.
func (r *Report) pageTable(family []*Benchmark) pageTable {
	head, grid := r.grid(family)
	t := pageTable{Caption: r.title(family[0], family[0].Varies) + ": medians, with the confidence interval below", Head: head}
	for _, data := range grid {
		row := make([]pageCell, len(data))
		for i, d := range data {
			row[i] = d.pageCell()
		}
		t.Rows = append(t.Rows, row)
	}
	return t
}

func (d *datum) pageCell() pageCell {
	switch {
	case d.ratio != nil:
		return pageCell{Text: d.ratio.median(), Range: fmt.Sprintf("%s\np %.3f", d.ratio.between(), d.ratio.P)}
	case d.spread.N == 0:
		return pageCell{Text: d.text}
	case d.spread.Min == d.spread.Max:
		return pageCell{Text: number(d.spread.Median)}
	}
	return pageCell{Text: d.spread.median(), Range: d.spread.between()}
}

// between returns the confidence interval as text.
func (s Spread) between() string {
	if s.isVague() {
		return "±" + unknown
	}
	return number(s.Low) + "–" + number(s.High)
}

func (r *Report) pageSubjects() pageTable {
	t := pageTable{
		Caption: "Subjects, in the order of the tables",
		Head:    []string{"subject", "kind", "encrypts", "MTU inside", "version", "options", "baseline"},
	}
	yes := map[bool]string{true: "yes", false: "no"}
	for _, s := range r.Subjects {
		mtu := none
		if s.MTU > 0 {
			mtu = fmt.Sprint(s.MTU)
		}
		row := []pageCell{{Text: s.label()}}
		for _, text := range []string{s.Kind, yes[s.Sealed], mtu, cmp.Or(s.Version, none), cmp.Or(s.Options, none), yes[s.Baseline]} {
			row = append(row, pageCell{Text: text})
		}
		t.Rows = append(t.Rows, row)
	}
	return t
}

func newPageComparison(c *Comparison) *pageComparison {
	p := &pageComparison{
		Summary: fmt.Sprintf("Old: %s of %s. %s", c.Old.Run.program(), c.Old.Run.Started.UTC().Format("2006-01-02 15:04 UTC"), c.summary()),
	}
	for _, s := range c.Differences {
		p.Doubts = append(p.Doubts, "not the same "+s)
	}
	p.Doubts = append(p.Doubts, c.Missing...)
	for _, part := range c.tables() {
		t := pageTable{Caption: part.title, Head: part.rows[0]}
		for _, cells := range part.rows[1:] {
			row := make([]pageCell, 0, len(cells))
			for _, c := range cells {
				row = append(row, pageCell{Text: c})
			}
			t.Rows = append(t.Rows, row)
		}
		p.Tables = append(p.Tables, t)
	}
	return p
}
