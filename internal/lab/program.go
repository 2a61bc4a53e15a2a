package lab

import (
	"fmt"
	"os"
	"os/exec"
)

// ciEnv is set in CI, where all programs for tests are installed.
const ciEnv = "OVND_CI"

// Browsers are the names of Chromium's executables.
var Browsers = []string{"chromium-headless-shell", "chromium", "chromium-browser", "google-chrome", "chrome"}

// Skipper is a test that can be skipped.
type Skipper interface {
	TB
	Skipf(format string, args ...any)
}

// Program returns the path of the first of these programs that is installed. If there
// is none, the test is [Lacking].
func Program(tb Skipper, names ...string) string {
	tb.Helper()
	path, err := FindProgram(names...)
	if err != nil {
		Lacking(tb, "%v", err)
	}
	return path
}

// FindProgram is [Program], but returns an error. It also searches /usr/sbin, which is
// not in an ordinary user's PATH.
func FindProgram(names ...string) (path string, err error) {
	for _, name := range names {
		for _, file := range []string{name, "/usr/sbin/" + name} {
			if path, err = exec.LookPath(file); err == nil {
				return path, nil
			}
		}
	}
	return "", fmt.Errorf("no %s on this machine", names[0])
}

// Lacking skips a test that this machine cannot run. In CI it fails the test.
func Lacking(tb Skipper, format string, args ...any) {
	tb.Helper()
	if os.Getenv(ciEnv) != "" {
		tb.Fatalf("CI has to run this test: "+format, args...)
	}
	tb.Skipf(format, args...)
}
