package lab

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// Long reports whether `make long` runs the tests.
func Long() bool { return os.Getenv("OVND_LONG") != "" }

// SelectLong names a package's long tests, without their prefix "Test". Plain `go test` skips them,
// and `make long` runs only them. `make soak`, -run and -skip are not affected. Call it in TestMain.
func SelectLong(names ...string) {
	flag.Parse()
	pattern := "^Test(" + strings.Join(names, "|") + ")$"
	chosen := flag.Lookup("test.run").Value.String() != "" || flag.Lookup("test.skip").Value.String() != ""
	switch {
	case chosen || os.Getenv("OVND_SOAK") != "":
	case Long():
		_ = flag.Set("test.run", pattern) // both flags exist
	default:
		_ = flag.Set("test.skip", pattern)
	}
}

// BuildOvnd writes the program to path, stripped. env has further variables for the go command.
// `go run` keeps what it links in Go's cache, so all packages share one build. Large blocks
// put the copy into huge pages of the page cache, as a node would do if it were alone.
func BuildOvnd(path string, env ...string) error {
	if program := os.Getenv("OVND_PROGRAM"); program != "" { // on a machine without a compiler
		return exec.Command("cp", program, path).Run()
	}
	const install = `sh -c 'dd bs=4M if="$0" of="$1" && chmod 755 "$1"'`
	build := exec.Command("go", "run", "-ldflags", "-s -w", "-exec", install, "github.com/ovnd/ovnd/cmd/ovnd", path)
	build.Env = append(os.Environ(), env...)
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("lab: building ovnd: %w: %s", err, out)
	}
	return nil
}
