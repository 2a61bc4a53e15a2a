package main

import (
	"os"
	"strings"
	"testing"
)

func TestRun(t *testing.T) {
	t.Chdir(t.TempDir())
	const source = `package p
const tested, untested = 1, 2
func double(n int) (m int) { defer func() { m += n }(); return n }
func reset(n *int) { *n = 0 }
`
	if err := os.Mkdir("program", 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"go.mod":          "module p\n",
		"p.go":            source,
		"program/main.go": "package main\nfunc main() { if 1 > 2 { panic(0) } }",
		"p_test.go": `package p
import ("os/exec"; "testing")
func TestProgram(t *testing.T) { cmd := exec.Command("go", "run", "."); cmd.Dir = "program"; if cmd.Run() != nil { t.Fail() } }
func TestValue(t *testing.T) { if tested != 1 { t.Fail() } }
func TestCalls(t *testing.T) { n := double(4); if n != 8 { t.Fail() }; if reset(&n); n != 0 { t.Fail() } }
func TestBroken(t *testing.T) { t.Fail() }`,
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for want, paragraph := range map[string]string{
		"ok    f: --- FAIL: TestValue":   "test: . -run Value\n- 1,\n+ 3,",
		"ok    f: --- FAIL: TestCalls":   "test: . -run Calls\n- m += n\n+ m -= n\nfault: g\nfile: p.go\ntest: . -run Calls\n- *n = 0\n+",
		"faults:6: g: it survives":       "test: . -run Calls\n- m += n\n+ m -= n\nfault: g\nfile: p.go\ntest: . -run Calls\n- return n\n+ return 4",
		"ok    g: --- FAIL: TestProgram": "test: . -run Value\n- 1,\n+ 3,\nfault: g\nfile: program/main.go\ntest: . -run Program\n- 1 > 2\n+ 3 > 2",
		"it survives":                    "test: . -run Value\n- , 2\n+ , 3",
		"no longer applies":              "test: . -run Value\n- 7\n+ 3",
		"no test has run":                "test: . -run Value\n- 1,\n+",
		"fails without it too":           "test: . -run Broken\n- 1,\n+ 3,",
		"a fault needs":                  "- 1,\n+ 3,",
		"faults:3: unexpected":           "tests: .",
	} {
		if err := os.WriteFile("faults", []byte("fault: f\nfile: p.go\n"+paragraph), 0o600); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		mutants, err := load([]string{"faults"})
		if err == nil {
			err = run(&out, mutants, "", false)
		}
		if err != nil {
			out.WriteString(err.Error())
		}
		if !strings.Contains(out.String(), want) || (err == nil) != strings.HasPrefix(want, "ok") {
			t.Errorf("want %q, got: %s", want, &out)
		}
	}
	if now, _ := os.ReadFile("p.go"); string(now) != source {
		t.Errorf("the source has changed: %s", now)
	}
}

func TestDraw(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.MkdirAll("p/user", 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"go.mod": "module m\n",
		"p/p.go": `package p
func F(n int) int {
	if n > 0 { n++ }
	if n > 0 { n *= 2 }
	return n
}
func G(n *int) { *n = 1 }
func untested(n *int) { *n = 2; panic(0) }`,
		"p/p_test.go":         `package p; import "testing"; func TestF(t *testing.T) { if F(1) != 4 { t.Fail() } }`,
		"p/user/user_test.go": `package user; import ("testing"; "m/p"); func TestG(t *testing.T) { var n int; if p.G(&n); n != 1 { t.Fail() } }`,
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	mutants, err := draw([]string{"p"}, 100, 1, "./p/user")
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	err = run(&out, mutants, "", false)
	if err == nil || !strings.HasPrefix(err.Error(), "1 of 6 ") || !strings.Contains(out.String(), "drop *n = 2: it survives") {
		t.Errorf("%v: %s", err, &out)
	}
}
