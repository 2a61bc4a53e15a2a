package report

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write golden files anew")

// golden compares got with a file in testdata.
func golden(t *testing.T, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *update {
		if err := os.WriteFile(path, got, 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("%s differs (run with -update to accept):\n%s", path, got)
	}
}

func TestTable(t *testing.T) {
	var out bytes.Buffer
	if err := example().WriteTable(&out); err != nil {
		t.Fatal(err)
	}
	golden(t, "table.txt", out.Bytes())
}

func TestMarkdown(t *testing.T) {
	var out bytes.Buffer
	if err := example().WriteMarkdown(&out); err != nil {
		t.Fatal(err)
	}
	golden(t, "section.md", out.Bytes())
}

func TestNoVerdictAfterFewRounds(t *testing.T) {
	r := example()
	r.Settings.Rounds = fewestRounds - 1
	var out bytes.Buffer
	if err := r.WriteMarkdown(&out); err != nil {
		t.Fatal(err)
	}
	if text := out.String(); !strings.Contains(text, "too few rounds") || strings.Contains(text, "faster") {
		t.Errorf("the report has a verdict:\n%s", text)
	}
}

func TestBenchstat(t *testing.T) {
	var out bytes.Buffer
	if err := example().WriteBenchstat(&out); err != nil {
		t.Fatal(err)
	}
	golden(t, "benchstat.txt", out.Bytes())
}

// With a single subject, benchmarks with the same columns are rows of one table.
func TestTableOfOneSubject(t *testing.T) {
	r := example()
	r.Subjects = r.Subjects[3:4] // ovnd
	var all []Benchmark
	for _, name := range []string{"first", "second"} {
		b := exampleTCP()
		b.Name, b.Title, b.Results = name, name, b.Results[3:4]
		all = append(all, b)
	}
	r.Benchmarks = all
	var out bytes.Buffer
	if err := r.WriteTable(&out); err != nil {
		t.Fatal(err)
	}
	const want = `
Between two nodes: ovnd
                        proc
            Gbit/s      s/GB
  first   10.4 ±2%  1.04 ±2%
  second  10.4 ±2%  1.04 ±2%

`
	if !strings.Contains(out.String(), want) {
		t.Errorf("output lacks %s:\n%s", want, &out)
	}
}

// Benchmarks that vary by a parameter but have only one value for it get bar
// charts.
func TestPlotOfOneSize(t *testing.T) {
	r := example()
	b := exampleTCP()
	b.Params["size"], b.Varies = "64", "size"
	r.Benchmarks = []Benchmark{b}
	if figures := allFigures(r); len(figures) != 2 || !strings.Contains(figures[0].desc, "raw veth 36.2") {
		t.Errorf("unexpected number of figures: %d: %+v", len(figures), figures)
	}
}

// A run ends with the cost of a packet, the faster cipher and the distance to the kernel.
func TestAnswer(t *testing.T) {
	r := example()
	r.Subjects = append(r.Subjects, Subject{Name: chachaSubject, Kind: KindOvnd})
	b := &r.Benchmarks[0]
	b.Metrics = []Metric{b.Metrics[0], {Name: "cpu", Unit: "s/GB", Better: LowerIsBetter}, {Name: hostCPU, Title: "host", Unit: "s/GB", Better: LowerIsBetter}}
	b.Results = nil
	for subject, speed := range map[string]float64{"kernel": 16, plainSubject: 8, aesSubject: 4, chachaSubject: 8} {
		res := Result{Subject: subject}
		for i := range 4 {
			res.Rounds = append(res.Rounds, Round{Round: i, Values: map[string]float64{"throughput": speed, "cpu": 0, hostCPU: 8 / speed}})
		}
		b.Results = append(b.Results, res)
	}
	var markdown strings.Builder
	r.WriteMarkdown(&markdown)
	got := strings.Join(r.answer(), "\n") + markdown.String()
	for _, want := range []string{
		"699 ns for kernel VXLAN", "ChaCha20-Poly1305 is the faster cipher here: it has 2.00 (2.00 to 2.00) × the throughput of AES-256-GCM",
		"with plain ovnd, AES-256-GCM has 0.500 (0.500 to 0.500) × the throughput; ChaCha20-Poly1305 has 1.00",
		"0.500 (0.500 to 0.500) × the throughput of kernel VXLAN, and takes 2.00", "TCP, one flow: host | – | 0.500 |",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing in\n%s", want, got)
		}
	}
}
