package report

import (
	"encoding/xml"
	"errors"
	"image/png"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestWritePlots(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	files, err := example().WritePlots(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"summary", "plot-path-tcp1-mtu-1500", "plot-path-tcp1-mtu-1500-intervals", "plot-path-udp64-mtu-1500",
		"plot-path-ping-mtu-1500", "plot-path-ping-mtu-1500-latency", "plot-scale-lookup-time", // allocations are all 0, so they have no plot
	} {
		for _, ext := range []string{".svg", ".png"} {
			if !slices.Contains(files, want+ext) {
				t.Errorf("file %s%s is missing in %v", want, ext, files)
			}
		}
	}
	if len(files) != 14 {
		t.Errorf("unexpected number of files: %d: %v", len(files), files)
	}
	for _, name := range files {
		if strings.HasSuffix(name, ".png") {
			checkPNG(t, filepath.Join(dir, name))
		} else {
			checkSVG(t, filepath.Join(dir, name))
			if svg, _ := os.ReadFile(filepath.Join(dir, name)); !strings.Contains(string(svg), "2026-11-23, 5 rounds. AMD EPYC, 2 cores") {
				t.Errorf("%s does not say when and where it was measured", name)
			}
		}
	}
}

// checkPNG checks that the image contains text, lines and the subjects' colours.
func checkPNG(t *testing.T, path string) {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	img, err := png.Decode(f)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	if wide := img.Bounds().Dx(); wide != 2*int(figureWidth) {
		t.Errorf("%s has an unexpected width: %d pixels", path, wide)
	}
	seen := make(map[any]int)
	for y := 0; y < img.Bounds().Dy(); y += 2 { // a line is two pixels thick
		for x := 0; x < img.Bounds().Dx(); x += 2 {
			seen[img.At(x, y)]++
		}
	}
	if seen[inkPaper.Light] == 0 || seen[inkText.Light] < 50 || len(seen) < 10 {
		t.Errorf("%s looks empty: %d colours, %d pixels of text", path, len(seen), seen[inkText.Light])
	}
}

// checkSVG checks that the file is well-formed XML with texts and paths.
func checkSVG(t *testing.T, path string) {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	count := make(map[string]int)
	for dec := xml.NewDecoder(f); ; {
		token, err := dec.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		if start, ok := token.(xml.StartElement); ok {
			count[start.Name.Local]++
		}
	}
	if count["svg"] != 1 || count["title"] != 1 || count["text"] < 3 || count["path"] < 3 {
		t.Errorf("%s lacks texts or paths: elements %v", path, count)
	}
}

// Each colour is replaced by a variable, so that plots work on dark pages. No two
// inks are the same on white.
func TestColours(t *testing.T) {
	seen := make(map[string]bool)
	for _, i := range allInks() {
		if seen[i.Hex()] {
			t.Errorf("duplicate colour %s", i.Hex())
		}
		seen[i.Hex()] = true
	}
	for _, f := range allFigures(example()) {
		svg := f.svg()
		for _, property := range []string{"fill:#", "stroke:#"} {
			if at := strings.Index(svg, property); at >= 0 {
				t.Errorf("%s: colour without a variable: %s", f.name, svg[at:at+20])
			}
		}
	}
}

// Very large, very small, negative and single values can be plotted.
func TestPlotsOfExtremes(t *testing.T) {
	for i, values := range [][]float64{
		{0}, {-1, -2}, {1e308, 1}, {-1e308, 1e308}, {1e-308, 1e-300}, {5e-324, 5e-324}, {-5e-324}, {-1e-308, 0}, {1e29, 1e-29}, {1, 1 + 1e-15}, {-1e29, 1e29},
	} {
		seconds := []float64{1e-300, 1e300, 1}[i%3]
		r := example()
		r.Benchmarks = append(r.Benchmarks[:1:1], exampleLookup(1), exampleLookup(2))
		for i := range r.Benchmarks {
			b := &r.Benchmarks[i]
			for j := range b.Results {
				b.Results[j].Rounds = rounds(b.Metrics[0].Name, values...)
				first := &b.Results[j].Rounds[0]
				first.Intervals = []Intervals{{Metric: b.Metrics[0].Name, Seconds: seconds, Values: values}}
				first.Latency = &Latency{Count: 2, Percentiles: []Percentile{{50, slices.Min(values)}, {99, slices.Max(values)}}}
			}
		}
		if err := r.Validate(); err != nil {
			t.Fatal(err)
		}
		for _, f := range allFigures(r) {
			if svg := f.svg(); strings.Contains(svg, "NaN") || strings.Contains(svg, "Inf") {
				t.Errorf("%v: the plot has an infinite coordinate: %s", values, svg)
			}
		}
	}
}

// File names consist of letters, digits and hyphens, and are unique.
func TestPlotNames(t *testing.T) {
	r := example()
	r.Benchmarks = r.Benchmarks[:1:1]
	for _, name := range []string{"..", "tcp1-mtu", "tcp1:mtu", strings.Repeat("x", 120), "ü\"><b"} {
		b := exampleTCP()
		b.Name = name
		r.Benchmarks = append(r.Benchmarks, b)
	}
	if err := r.Validate(); err != nil {
		t.Fatal(err)
	}
	seen := make(map[string]bool)
	for _, f := range allFigures(r) {
		if seen[f.name] || len(f.name) > 200 || strings.Trim(f.name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-") != "" {
			t.Errorf("duplicate or invalid name %q", f.name)
		}
		seen[f.name] = true
	}
}

func tcpRun(values bySubject) *Report {
	return steadyRun("path/tcp1", exampleTCP().Metrics[:1], values)
}

func TestBarsHaveTwoColours(t *testing.T) {
	svg := views(t, tcpRun(bySubject{"kernel": {16}, "wireguard-go": {2}, "pass-through": {13}, plainSubject: {10}, aesSubject: {9}, chachaSubject: {8}}))["picture"]
	for ink, want := range map[string]int{inkOvnd.Variable(): 3, inkPeer.Variable(): 2} {
		if got := strings.Count(svg, "fill:var("+ink); got != want {
			t.Errorf("%d bars in %s, want %d", got, ink, want)
		}
	}
}

func TestLimitIsALine(t *testing.T) {
	const label, asBar, explained = ">limit of ovnd's design: 13.0<", ">system calls alone<", "a program that makes ovnd's system calls"
	for _, c := range []struct {
		values bySubject
		want   []string
	}{
		{bySubject{"pass-through": {13}, plainSubject: {10}}, []string{label, `The limit is "system calls alone", ` + explained, "not " + asBar}},
		{bySubject{"pass-through": {13}, plainSubject: {15}}, []string{asBar, explained, "not limit"}},
		{bySubject{"pass-through": {13}}, []string{asBar, explained, "not limit"}},
		{bySubject{plainSubject: {10}}, []string{"not limit", "not system calls"}},
	} {
		checkViews(t, tcpRun(c.values), map[string][]string{"picture": c.want, "page": c.want[:1]})
	}
}

func TestPictureWarnsOnlyOfWhatItShows(t *testing.T) {
	run := func() *Report {
		r := tcpRun(bySubject{plainSubject: {10}})
		r.Notes = nil
		r.Benchmarks = append(r.Benchmarks, steadyRun("path/loss-search", searchMetrics, bySubject{plainSubject: {100, 200}}).Benchmarks...)
		return r
	}
	for i, want := range []string{"! ", "not ! "} {
		noisy, failed := run(), run()
		noisy.Benchmarks[i].Results[0].Rounds[0].Values[noisy.Benchmarks[i].Metrics[0].Name] *= 2
		failed.Benchmarks[i].Results[0].Rounds[0] = Round{Failed: "no data"}
		checkViews(t, noisy, map[string][]string{"picture": {want}})
		checkViews(t, failed, map[string][]string{"picture": {want}})
	}
	for note, want := range map[string]bool{
		"nebula is not installed here: not measured":          false,
		"ovnd, loss-search: the traffic source was the limit": false,
		"buffers hide losses in trials of 1s":                 false,
		"ovnd, tcp1: the traffic source was the limit":        true,
		"the link's MTU is 1400, not 1500":                    true,
		"BBR paces single segments":                           true,
	} {
		r := run()
		r.Notes = []string{note}
		if got := len(r.doubtsOf(&r.summary()[0])) > 0; got != want {
			t.Errorf("the picture shows %q: %t, want %t", note, got, want)
		}
	}
}
