package report

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/html"
	"golang.org/x/net/html/atom"
)

// elements renders a page and returns its elements.
func elements(t *testing.T, r, old *Report) []*html.Node {
	t.Helper()
	var out bytes.Buffer
	if err := r.WriteHTML(&out, old); err != nil {
		t.Fatal(err)
	}
	root, err := html.Parse(&out)
	if err != nil {
		t.Fatal(err)
	}
	var all []*html.Node
	for n := range root.Descendants() {
		if n.Type == html.ElementNode {
			all = append(all, n)
		}
	}
	return all
}

func attribute(n *html.Node, name string) string {
	for _, a := range n.Attr {
		if a.Key == name {
			return a.Val
		}
	}
	return ""
}

func text(n *html.Node) string {
	var out strings.Builder
	for d := range n.Descendants() {
		if d.Type == html.TextNode {
			out.WriteString(d.Data)
		}
	}
	return out.String()
}

// A page loads nothing: it has no elements that fetch files, and no external
// addresses.
func TestPageStandsAlone(t *testing.T) {
	for _, n := range elements(t, example(), faster()) {
		switch n.DataAtom {
		case atom.Script, atom.Iframe, atom.Object, atom.Embed, atom.Img, atom.Form, atom.Base:
			t.Errorf("page contains forbidden element <%s>", n.Data)
		case atom.Style:
			if css := text(n); strings.Contains(css, "url(") || strings.Contains(css, "@import") {
				t.Error("style sheet loads an external file")
			}
		}
		for _, a := range n.Attr {
			switch {
			case strings.HasPrefix(a.Key, "on"):
				t.Errorf("<%s> has the forbidden attribute %s", n.Data, a.Key)
			case a.Key == "href" && !strings.HasPrefix(a.Val, "#") && a.Val != "data:,", a.Key == "src":
				t.Errorf("page loads an external file: <%s %s=%q>", n.Data, a.Key, a.Val)
			}
		}
	}
}

// The page is accessible to readers who cannot see it: it has a language, one
// title, tables with captions and heads, and plots with a name and a description.
func TestPageIsAccessible(t *testing.T) {
	ids := make(map[string]*html.Node)
	var refs []string
	count := make(map[string]int)
	all := elements(t, example(), faster())
	for _, n := range all {
		count[n.Data]++
		if id := attribute(n, "id"); id != "" {
			if ids[id] != nil {
				t.Errorf("duplicate id %q", id)
			}
			ids[id] = n
		}
		refs = append(refs, strings.Fields(attribute(n, "aria-labelledby"))...)
		if href := attribute(n, "href"); strings.HasPrefix(href, "#") {
			refs = append(refs, href[1:])
		}
		switch n.Data {
		case "html":
			if attribute(n, "lang") == "" {
				t.Error("page has no language")
			}
		case "th":
			if attribute(n, "scope") == "" {
				t.Errorf("table head without scope: %s", text(n))
			}
		case "svg":
			if attribute(n, "role") != "img" || attribute(n, "aria-labelledby") == "" {
				t.Errorf("plot without role or name: %v", n.Attr)
			}
		}
	}
	for _, ref := range refs {
		if n := ids[ref]; n == nil || text(n) == "" {
			t.Errorf("no element has the referenced id %q", ref)
		}
	}
	if count["h1"] != 1 || count["main"] != 1 || count["table"] == 0 || count["table"] != count["caption"] {
		t.Errorf("unexpected number of elements: %v", count)
	}
	if count["svg"] != len(allFigures(example())) {
		t.Errorf("unexpected number of plots: %d", count["svg"])
	}
}

// All text in a report is escaped.
func TestPageEscapes(t *testing.T) {
	const evil = `</title><script>alert(1)</script>"'&`
	r := example()
	r.Run.Version, r.Run.Command, r.Machine.CPU, r.Notes = evil, evil, evil, []string{evil}
	r.Subjects[0].Title, r.Subjects[0].Version = evil, evil
	for i := range r.Benchmarks {
		r.Benchmarks[i].Title, r.Benchmarks[i].Simulated = evil, evil
		r.Benchmarks[i].Metrics[0].Title = evil
	}
	r.Benchmarks[0].Params = map[string]string{"<b>": "\"'><script>"}
	if err := r.Validate(); err != nil {
		t.Fatal(err)
	}
	shown := 0
	for _, n := range elements(t, r, r) {
		if n.DataAtom == atom.Script || n.DataAtom == atom.B {
			t.Errorf("markup in a text became <%s>", n.Data)
		}
		if strings.Contains(text(n), evil) {
			shown++
		}
	}
	if shown == 0 {
		t.Error("page lacks the escaped text")
	}
	for _, f := range allFigures(r) {
		if strings.Contains(f.svgFile(), "<script") {
			t.Errorf("%s: text was not escaped", f.name)
		}
	}
}

func allFigures(r *Report) []figure { return slices.Concat(r.figures()...) }

func TestPageWithoutBenchmarks(t *testing.T) {
	r := example()
	r.Benchmarks, r.Notes = nil, nil
	for _, n := range elements(t, r, nil) {
		if n.Data == "svg" {
			t.Error("report without results has a plot")
		}
	}
}

// The page begins with an overview: a row for each benchmark, a column for each
// subject.
func TestPageBeginsWithAnOverview(t *testing.T) {
	for _, n := range elements(t, example(), nil) {
		if n.DataAtom != atom.Table {
			continue
		}
		got := strings.Join(strings.Fields(text(n)), " ")
		for _, want := range []string{"raw vethkernel VXLANwireguard-go", "TCP, one flowGbit/s ↑36.2±3%25.2±27%2.67±2%10.4±2%8.03±5%", "p50 µs ↓33.3±2%51.2±2%237±2%165±1%–"} {
			if !strings.Contains(got, want) {
				t.Errorf("first table lacks %q:\n%s", want, got)
			}
		}
		return
	}
	t.Error("page has no table")
}
