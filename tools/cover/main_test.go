package main

import (
	"os"
	"strings"
	"testing"
)

const program = `package main

import (
	"os"
	"syscall"
)

func main() {
	if len(os.Args) > 1 {
		die()
	}
	if len(os.Args) > 2 {
		unused()
	}
}

func die() { _ = syscall.Kill(os.Getpid(), syscall.SIGKILL) }

func unused() { println() }
`

func write(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// A killed process counts, runs add up, and an earlier run says nothing about a changed file.
func TestCover(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("TMPDIR", t.TempDir())
	write(t, "go.mod", "module example.com/program\n\ngo 1.27\n")
	write(t, "main.go", program)
	cover := func(name string, earlier []string, command ...string) (string, error) {
		var out strings.Builder
		err := run(&out, name, earlier, []string{"."}, command)
		return out.String(), err
	}
	if out, err := cover("killed", nil, "go", "run", ".", "die"); err == nil || !strings.Contains(out, "50.0 %") {
		t.Errorf("a killed process: %v\n%s", err, out)
	}
	const want = "main.go:13: block: unused()\nmain.go:19: function: func unused() { println() }\n\n"
	if out, err := cover("plain", []string{"killed"}, "go", "run", "."); err != nil || !strings.HasPrefix(out, want) {
		t.Errorf("two runs: %v\n%s", err, out)
	}
	write(t, "main.go", program+"\n// changed\n")
	if out, err := cover("plain", nil); err != nil || !strings.Contains(out, " 0.0 %") {
		t.Errorf("a changed file: %v\n%s", err, out)
	}
}
