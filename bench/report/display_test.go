package report

import (
	"errors"
	"html"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// views returns each form of a report that people read, by its name.
func views(t *testing.T, r *Report) map[string]string {
	t.Helper()
	var table, markdown, page, comparison strings.Builder
	dir := t.TempDir()
	_, plotErr := r.WritePlots(dir)
	picture, err := os.ReadFile(filepath.Join(dir, "summary.svg"))
	if err := errors.Join(plotErr, err, r.WriteTable(&table), r.WriteMarkdown(&markdown), r.WriteHTML(&page, nil), Compare(r, r).WriteTable(&comparison)); err != nil {
		t.Fatal(err)
	}
	all := map[string]string{"table": table.String(), "markdown": markdown.String(), "page": page.String(), "comparison": comparison.String(), "picture": string(picture)}
	for name, text := range all {
		all[name] = strings.Join(strings.Fields(html.UnescapeString(text)), " ")
	}
	return all
}

func TestUnitsAndUncertainFigures(t *testing.T) {
	for _, c := range []struct {
		speeds []float64
		want   []string
		not    string
	}{
		{[]float64{0.0114}, []string{"11.4", "Mbit/s"}, "Gbit/s"},
		{[]float64{0.000456}, []string{"456", "kbit/s"}, "Gbit/s"},
		{[]float64{10, 13}, []string{"11.5", "±?", `"?" replaces`}, "166%"},
		{[]float64{100, 12345, 90000}, []string{`"?" replaces`}, "12345"},
	} {
		r := runOf(c.speeds...)
		for name, text := range views(t, r) {
			for _, want := range c.want {
				if !strings.Contains(text, want) || strings.Contains(text, c.not) {
					t.Errorf("%v: the %s must have %q and not %q:\n%s", c.speeds, name, want, c.not, text)
				}
			}
		}
		if b := r.Benchmarks[0]; b.Metrics[0].Unit != "Gbit/s" || b.Results[0].Rounds[0].Values["throughput"] != c.speeds[0] {
			t.Errorf("showing the report has changed it: %+v", b)
		}
	}
}

// Both ciphers fill the link to a peer whose other programs take most of its CPU time.
func TestFullLinkToBusyPeer(t *testing.T) {
	r := runOf()
	r.Peer = &Machine{Cores: 2, LoadBefore: 30}
	r.Subjects = append(r.Subjects, Subject{Name: chachaSubject, Kind: KindOvnd})
	b := &r.Benchmarks[0]
	b.Metrics = []Metric{b.Metrics[0], {Name: ownCPU, Unit: "s/GB"}, {Name: hostCPU, Title: "host s/GB", Unit: "s/GB"}}
	b.Results = nil
	for subject, cpu := range map[string]float64{plainSubject: 20, aesSubject: 30, chachaSubject: 40} {
		res := Result{Subject: subject}
		for i := range 4 {
			res.Rounds = append(res.Rounds, Round{Round: i, Values: map[string]float64{"throughput": 0.01, ownCPU: cpu, hostCPU: 3456}})
		}
		b.Results = append(b.Results, res)
	}
	back := *b
	back.Name, back.Title = "tcp1-reverse", "from the peer"
	r.Benchmarks = append(r.Benchmarks, back)
	all := views(t, r)
	for name, wants := range map[string][]string{
		"table": {
			"! the peer was not idle", "! pasta", "41.2 µs", "own processes", "AES-256-GCM takes 0.750", "and takes 1.50", "is left out", "from the peer",
		},
		"picture": {"! the peer was not idle", "from the peer"},
	} {
		for _, want := range wants {
			if text := all[name]; !strings.Contains(text, want) || strings.Contains(text, "3456") {
				t.Errorf("the %s must have %q, and no CPU time of the machines:\n%s", name, want, text)
			}
		}
	}
	if _, footer, _ := strings.Cut(all["picture"], "A bar is the median"); strings.Count(footer, "</text>") != 3 {
		t.Errorf("the picture does not end with three lines: %s", footer)
	}
}
