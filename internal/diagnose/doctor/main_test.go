//go:build linux

package doctor

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/lab"
)

// Child processes of the tests examine their host and print the report.
const (
	examineEnv = "OVND_DOCTOR_TEST_CONFIG"
	strictEnv  = "OVND_DOCTOR_TEST_STRICT" // without any permissions
	hurryEnv   = "OVND_DOCTOR_TEST_HURRY"  // with the timeout that users set
)

func TestMain(m *testing.M) {
	MaybeProbe()
	if cfg, ok := os.LookupEnv(examineEnv); ok {
		if err := examineMain(cfg); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	lab.Main(m)
}

// enough is longer than an examination takes on a busy machine.
const enough = time.Minute

func examineMain(config string) error {
	var cfg Config
	if err := json.Unmarshal([]byte(config), &cfg); err != nil {
		return err
	}
	if os.Getenv(strictEnv) != "" {
		if err := forbidNamespaces(); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), enough)
	defer cancel()
	began := time.Now()
	var r diagnose.DoctorReport
	if os.Getenv(hurryEnv) != "" {
		r = Examine(ctx, cfg)
	} else {
		r = newHost(cfg).examine(ctx, enough)
	}
	if ctx.Err() != nil {
		return fmt.Errorf("the examination took %s", time.Since(began))
	}
	for err := goleak.Find(); err != nil; err = goleak.Find() {
		if ctx.Err() != nil {
			return err
		}
	}
	return json.NewEncoder(os.Stdout).Encode(r)
}

// examineIn examines a host of the lab in a separate process.
func examineIn(t *testing.T, h *lab.Host, cfg Config, env ...string) diagnose.DoctorReport {
	t.Helper()
	text, err := json.Marshal(cfg)
	if err != nil {
		t.Fatal(err)
	}
	var out, errs strings.Builder
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(append(os.Environ(), examineEnv+"="+string(text)), env...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := h.Start(cmd).Wait(); err != nil {
		t.Fatalf("%v: %s", err, errs.String())
	}
	var r diagnose.DoctorReport
	if err := json.Unmarshal([]byte(out.String()), &r); err != nil {
		t.Fatalf("%v: %q", err, out.String())
	}
	checkReport(t, r)
	return r
}

// check checks the properties that every report has.
func checkReport(t *testing.T, r diagnose.DoctorReport) {
	t.Helper()
	sum := diagnose.NewDoctorReport(r.Findings)
	var names []string
	for _, f := range r.Findings {
		if f.Check == "" || f.Found == "" || strings.Contains(f.Found+f.Remedy, "\n") || strings.Contains(f.Found+f.Remedy, "%!") {
			t.Errorf("finding %+v", f)
		}
		if f.Level == diagnose.Fail && f.Remedy == "" {
			t.Errorf("%s fails without a remedy: %s", f.Check, f.Found)
		}
		if f.Level == diagnose.OK && f.Remedy != "" {
			t.Errorf("%s is ok and has a remedy: %s", f.Check, f.Remedy)
		}
		if slices.Contains(names, f.Check) {
			t.Errorf("%s is reported twice", f.Check)
		}
		names = append(names, f.Check)
	}
	if sum.Failures != r.Failures || sum.Warnings != r.Warnings || r.OK != (r.Failures == 0) {
		t.Errorf("report says OK %v, %d failures, %d warnings: counted %d and %d", r.OK, r.Failures, r.Warnings, sum.Failures, sum.Warnings)
	}
}

// finding returns the finding with this name.
func findingOf(t *testing.T, r diagnose.DoctorReport, check string) diagnose.Finding {
	t.Helper()
	for _, f := range r.Findings {
		if f.Check == check {
			return f
		}
	}
	t.Fatalf("no finding %q in %+v", check, r.Findings)
	return diagnose.Finding{}
}

func wantFinding(t *testing.T, f diagnose.Finding, level diagnose.Level, found, remedy string) {
	t.Helper()
	if f.Level != level || !strings.Contains(f.Found, found) || !strings.Contains(f.Remedy, remedy) || remedy == "" && f.Remedy != "" {
		t.Errorf("%+v\nwant %s with %q and remedy %q", f, level, found, remedy)
	}
}

// tree returns a host whose system files are in a temporary directory.
func tree(t *testing.T, cfg Config, files map[string]string) *host {
	t.Helper()
	h := &host{cfg: cfg.withDefaults(), root: t.TempDir()}
	for name, text := range files {
		path := h.root + "/" + name
		if err := os.MkdirAll(path[:strings.LastIndexByte(path, '/')], 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return h
}
