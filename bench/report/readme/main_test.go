package main

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/bench/report"
)

func TestReplacesTheSectionOnly(t *testing.T) {
	r := &report.Report{
		Schema: report.SchemaV1,
		Run:    report.Run{Version: "0123abc", Command: "ovnd bench path", Started: time.Unix(0, 0)},
	}
	var encoded bytes.Buffer
	if err := r.Write(&encoded); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	results, doc := filepath.Join(dir, "run.json"), filepath.Join(dir, "README.md")
	write(t, results, encoded.String())
	before, after := "# ovnd\n\n"+report.SectionBegin+"\n", report.SectionEnd+"\n\n## More\n"
	write(t, doc, before+"what was there\n"+after)
	for range 2 { // the second time it replaces its own output
		if err := run([]string{results, doc}); err != nil {
			t.Fatal(err)
		}
		got, err := os.ReadFile(doc)
		if err != nil {
			t.Fatal(err)
		}
		section, ok := strings.CutPrefix(string(got), before)
		section, ok2 := strings.CutSuffix(section, after)
		if !ok || !ok2 || strings.Contains(section, "what was there") || !strings.Contains(section, "    ovnd bench path\n") {
			t.Errorf("unexpected document:\n%s", got)
		}
	}
}

// The headline names the fastest peer of each kind, and is refused if one was not measured.
func TestHeadline(t *testing.T) {
	r := &report.Report{Schema: report.SchemaV1}
	flow := report.Benchmark{Group: "path", Name: "tcp1", Metrics: []report.Metric{{Name: "throughput", Unit: "Gbit/s", Better: report.HigherIsBetter}}}
	for name, speed := range map[string]float64{
		"ovnd": 10, "ovnd-aes-256-gcm": 8, "kernel": 16, "vxlan-pasta": 1, "vxlan-slirp4netns": 2, "nebula": 4, "wireguard": 2,
	} {
		r.Subjects = append(r.Subjects, report.Subject{Name: name, Title: strings.ToUpper(name), Kind: report.KindPeer, Baseline: true})
		flow.Results = append(flow.Results, report.Result{Subject: name, Rounds: []report.Round{{Values: map[string]float64{"throughput": speed}}}})
	}
	r.Benchmarks = []report.Benchmark{flow}
	readme := filepath.Join(t.TempDir(), "README.md")
	write(t, readme, report.SectionBegin+"\n"+report.SectionEnd+"\n")
	if err := writeHeadline(r, readme); err != nil {
		t.Fatal(err)
	}
	got, _ := os.ReadFile(readme)
	for _, want := range []string{"5.0 times the speed of VXLAN-SLIRP4NETNS,", "0.62 times the speed of KERNEL,", "2.0 times the speed of NEBULA."} {
		if !strings.Contains(string(got), want) {
			t.Errorf("the headline lacks %q:\n%s", want, got)
		}
	}
	r.Benchmarks[0].Results = slices.DeleteFunc(flow.Results, func(res report.Result) bool { return res.Subject == "nebula" })
	if err := writeHeadline(r, readme); err == nil || !strings.Contains(err.Error(), "nebula") {
		t.Errorf("error %v, want one that names the missing peer", err)
	}
}

func TestRefuses(t *testing.T) {
	dir := t.TempDir()
	results, doc := filepath.Join(dir, "run.json"), filepath.Join(dir, "README.md")
	write(t, results, `{"schema":"ovnd-bench/v1"}`)
	for what, content := range map[string]string{
		"no section":       "# ovnd\n",
		"no end":           report.SectionBegin + "\n",
		"the end first":    report.SectionEnd + "\n" + report.SectionBegin + "\n",
		"section twice":    strings.Repeat(report.SectionBegin+"\n"+report.SectionEnd+"\n", 2),
		"no line to begin": "see " + report.SectionBegin + " " + report.SectionEnd + "\n",
	} {
		write(t, doc, content)
		if err := run([]string{results, doc}); err == nil {
			t.Errorf("%s: accepted the document", what)
		}
		if got, err := os.ReadFile(doc); err != nil || string(got) != content {
			t.Errorf("%s: document changed to %q, %v", what, got, err)
		}
	}
	write(t, doc, report.SectionBegin+"\n"+report.SectionEnd+"\n")
	write(t, results, "{}")
	if err := run([]string{results, doc}); err == nil {
		t.Error("accepted a missing report")
	}
	if err := run(nil); err == nil {
		t.Error("accepted a call without arguments")
	}
}

func write(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}
