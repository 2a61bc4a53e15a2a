package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"
)

// A runner runs tests with and without faults. It is safe for concurrent use.
type runner struct {
	dir       string // for overlays and test binaries
	applyOnly bool
	mutants   []mutant

	compiling sync.Mutex
	binaries  onces // by package: the test binary with its switched faults
	baselines onces // by a mutant's test: its output without a fault
}

// onces remembers the result of a function for each key.
type onces struct{ results sync.Map }

func (o *onces) do(key string, f func() (string, error)) (string, error) {
	once, _ := o.results.LoadOrStore(key, sync.OnceValues(f))
	return once.(func() (string, error))()
}

var failedTest = regexp.MustCompile(`--- FAIL: \S+|(?m)^(panic|fatal error|goleak): .*`)

// try says which test finds a fault, and how long that takes.
func (r *runner) try(m mutant) (result string, err error) {
	e, err := editOf(m)
	if err != nil || r.applyOnly {
		return "it applies", err
	}
	var binary string
	if e.switched {
		binary, err = r.sharedBinary(m.pkg())
	} else {
		binary, err = r.compile(m.pkg(), e)
	}
	if err != nil {
		return "", err
	}
	began := time.Now()
	output, err := runTests(binary, m, m.place)
	found := failedTest.FindString(output)
	switch {
	case err == nil && m.then != "":
		m.test, m.then = m.then, ""
		return r.try(m)
	case err == nil:
		return "", fmt.Errorf("it survives go test %s", m.test)
	case found == "":
		return "", fmt.Errorf("no test has run: %w\n%s", err, output)
	}
	return fmt.Sprintf("%s (%v)", found, time.Since(began).Round(time.Second)), r.baseline(m)
}

// baseline returns an error if a mutant's tests fail without its fault.
func (r *runner) baseline(m mutant) error {
	binary, err := r.sharedBinary(m.pkg())
	if err != nil {
		return err
	}
	if output, err := r.baselines.do(m.test, func() (string, error) { return runTests(binary, m, "") }); err != nil {
		return fmt.Errorf("go test %s fails without it too: %w\n%s", m.test, err, output)
	}
	return nil
}

// sharedBinary returns the path of a package's test binary, in which all faults are off by default.
func (r *runner) sharedBinary(pkg string) (string, error) {
	return r.binaries.do(pkg, func() (string, error) {
		var edits []edit
		for _, m := range r.mutants {
			if m.pkg() != pkg && !strings.HasPrefix(m.then+" ", pkg+" ") {
				continue
			}
			if e, _ := editOf(m); e.switched { // try reports the error
				edits = append(edits, e)
			}
		}
		return r.compile(pkg, edits...)
	})
}

// compile returns the path of a package's new test binary.
func (r *runner) compile(pkg string, edits ...edit) (binary string, err error) {
	r.compiling.Lock()
	defer r.compiling.Unlock()
	dir, err := os.MkdirTemp(r.dir, "")
	if err != nil {
		return "", err
	}
	overlay, err := writeOverlay(dir, edits)
	if err != nil {
		return "", err
	}
	binary = filepath.Join(dir, "mutant.test")
	cmd := exec.Command("go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-overlay", overlay, "-o", binary, pkg)
	if output, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("no test has run: %w\n%s", err, output)
	}
	_, _ = runTests(binary, mutant{test: pkg + " -run ^$"}, "") // so that TestMain builds its programs once
	return binary, nil
}

// runTests runs a mutant's tests in their package's directory. It turns on the fault at a place, or none.
func runTests(binary string, m mutant, place string) (output string, err error) {
	cmd := exec.Command(binary, "-test.failfast", "-test.timeout="+timeout.String())
	for _, arg := range strings.Fields(m.test)[1:] {
		if name, isFlag := strings.CutPrefix(arg, "-"); isFlag {
			arg = "-test." + name
		}
		cmd.Args = append(cmd.Args, arg)
	}
	cmd.Dir = m.pkg()
	flags := os.Getenv("GOFLAGS") + " -overlay=" + filepath.Join(filepath.Dir(binary), overlayFile)
	cmd.Env = append(cmd.Environ(), faultEnv+"="+place, "GOFLAGS="+flags, "OVND_TIER="+cmp.Or(os.Getenv("OVND_TIER"), "full"))
	cmd.WaitDelay = time.Second // a test that has crashed may leave a child, which keeps the pipe open
	b, err := cmd.CombinedOutput()
	if errors.Is(err, exec.ErrWaitDelay) { // the tests have passed
		err = nil
	}
	return string(b), err
}
