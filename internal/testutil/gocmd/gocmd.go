// Package gocmd runs the go command for tests, and keeps Go from caching results that depend on what it has read.
//
// "go test" reuses a result while the test program, and the files that this program has opened, are unchanged. It
// does not know the files that a child process has read. So a test that builds ovnd would stay "ok (cached)"
// after any change in a package that the test does not import.
package gocmd

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// NoCache keeps the result of this test program out of Go's cache. Call it, in TestMain or in a test, if a child
// process reads files of the module. [Command] calls it.
//
// The go command has the program log the files that it opens, and caches no result without that log. Opening the
// sources, so that they are logged, would not be enough: Go looks at them when the tests have ended, and would
// count a file that was edited during the run as tested.
func NoCache() {
	if !flag.Parsed() {
		flag.Parse()
	}
	if log := flag.Lookup("test.testlogfile").Value.String(); log != "" {
		_ = os.Remove(log)              // in a test, the log is open already
		_ = os.Symlink(os.DevNull, log) // in TestMain, it is yet to be created
	}
}

// Command returns a go command with further environment variables.
func Command(env []string, args ...string) *exec.Cmd {
	NoCache()
	cmd := exec.Command("go", args...)
	cmd.Env = append(os.Environ(), env...)
	return cmd
}

// Run runs a go command and returns its standard output. It ends the test if the command fails.
func Run(tb testing.TB, env []string, args ...string) string {
	tb.Helper()
	return output(tb, Command(env, args...))
}

// SourceDir returns the directory of a package of another module. The test's result may be cached, because
// go.mod decides what is there.
func SourceDir(tb testing.TB, pkg string) string {
	tb.Helper()
	gomod := strings.TrimSpace(output(tb, exec.Command("go", "env", "GOMOD")))
	if _, err := os.Stat(gomod); err != nil { // which makes it an input of the test
		tb.Fatal(err)
	}
	return strings.TrimSpace(output(tb, exec.Command("go", "list", "-find", "-f", "{{.Dir}}", pkg)))
}

func output(tb testing.TB, cmd *exec.Cmd) string {
	tb.Helper()
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		tb.Fatalf("%s: %v\n%s%s", strings.Join(cmd.Args, " "), err, out, &stderr)
	}
	return string(out)
}

// BuildOvnd writes the program ovnd to path, stripped. env has further variables for the go command.
// On a machine without a compiler, OVND_PROGRAM names the program to copy instead.
func BuildOvnd(path string, env ...string) error {
	if program := os.Getenv("OVND_PROGRAM"); program != "" {
		NoCache()
		return exec.Command("cp", program, path).Run()
	}
	return Build(path, "github.com/ovnd/ovnd/cmd/ovnd", env...)
}

// Build writes the program of a package to path, stripped. `go run` keeps what it links in Go's cache, so all tests
// share one build. Large blocks put the copy into huge pages of the page cache, as a node would do if it were alone.
func Build(path, pkg string, env ...string) error {
	const install = `sh -c 'dd bs=4M if="$0" of="$1" && chmod 755 "$1"'`
	if out, err := Command(env, "run", "-ldflags", "-s -w", "-exec", install, pkg, path).CombinedOutput(); err != nil {
		return fmt.Errorf("building %s: %w: %s", pkg, err, out)
	}
	return nil
}
