package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	header = "package a\n\nimport (\"testing\"; \"time\")\n\nconst step = time.Millisecond\n\nfunc TestSound(*testing.T) { time.Sleep(100 * step) }\n"
	// hasty fails only if it is stopped for a long time.
	hasty = `func TestHasty(t *testing.T) {
	for range 200 {
		began := time.Now()
		if time.Sleep(step); time.Since(began) > 900*step {
			t.Fatal("too slow")
		}
	}
}
`
)

// inRepository changes to a new repository, with the tested packages a and b in its only commit.
func inRepository(t *testing.T) {
	t.Chdir(t.TempDir())
	for path, text := range map[string]string{"go.mod": "module m\n\ngo 1.27\n", "a/a_test.go": header, "b/b_test.go": header} {
		write(t, path, text)
	}
	for _, command := range []string{"init", "add .", "-c user.name=test -c user.email=test@example.com commit -m first"} {
		if _, err := output("git", strings.Fields(command)...); err != nil {
			t.Fatal(err)
		}
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestChoiceOfTests(t *testing.T) {
	for name, c := range map[string]struct {
		path, text string
		want       []target
	}{
		"a new test":         {"a/a_test.go", header + hasty + "func helper() {}\n", []target{{"a", "^(TestHasty)$"}}},
		"a changed test":     {"b/b_test.go", strings.Replace(header, "100", "99", 1), []target{{"b", "^(TestSound)$"}}},
		"a changed constant": {"a/a_test.go", strings.Replace(header, "Milli", "Micro", 1), []target{{"a", ""}}},
		"new code":           {"b/b.go", "package a\n", []target{{"b", ""}}},
		"test data":          {"a/testdata/deep/input", "1", []target{{"a", ""}}},
		"a page":             {"a/README.md", "text", nil},
	} {
		t.Run(name, func(t *testing.T) {
			inRepository(t)
			write(t, c.path, c.text)
			if got, err := choose("", nil); err != nil || !slices.Equal(got, c.want) {
				t.Errorf("the targets are %q, error %v; want %q", got, err, c.want)
			}
		})
	}
}

func TestPausesFindAHastyTest(t *testing.T) {
	inRepository(t)
	write(t, "a/a_test.go", header+hasty)
	r := &runner{dir: t.TempDir(), count: 4, copies: 4, pause: time.Second, every: 50 * time.Millisecond, timeout: time.Minute}
	if err := r.stress(t.Context(), target{"a", "Sound"}); err != nil {
		t.Errorf("a sound test: %v", err)
	}
	err := r.stress(t.Context(), target{"a", "Hasty"})
	logs, _ := filepath.Glob(filepath.Join(r.dir, "*.log"))
	if err == nil || len(logs) == 0 {
		t.Errorf("a hasty test: error %v, logs %q", err, logs)
	}
}
