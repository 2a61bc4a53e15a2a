package stoplimit

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
)

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o755); err != nil { //nolint:gosec // some are programs
		t.Fatal(err)
	}
}

// withLimit replaces systemctl by a program that prints a limit, and sudo by one that only runs its arguments.
func withLimit(t *testing.T, limit string) {
	t.Helper()
	dir := t.TempDir()
	write(t, dir+"/systemctl", "#!/bin/sh\necho '"+limit+"'\n")
	write(t, dir+"/sudo", "#!/bin/sh\nexec \"$@\"\n")
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

func TestCheck(t *testing.T) {
	for limit, isShort := range map[string]bool{
		"5s": true, "500ms": true, "59s": true, "1min": false, "1min 30s": false, "2min": false, "1d": false, "infinity": false, "": false,
	} {
		withLimit(t, limit)
		if warning, remedy := Check(t.Context()); strings.Contains(warning, "after "+limit) != isShort || (remedy != "") != isShort {
			t.Errorf("limit %q: warning %q, remedy %q", limit, warning, remedy)
		}
	}
}

// The remedy wins over Ubuntu's drop-in, as systemd itself reads both.
func TestRemedy(t *testing.T) {
	lab.Program(t, "systemd-analyze")
	withLimit(t, "5s")
	root := t.TempDir()
	write(t, root+"/usr/user@.service", "[Unit]\nDefaultDependencies=no\n[Service]\nExecStart=/bin/true\nTimeoutStopSec=120s\n")
	write(t, root+"/usr/user@.service.d/timeout.conf", "[Service]\nTimeoutStopSec=5\n")
	expect := func(limit string) {
		t.Helper()
		verify := exec.CommandContext(t.Context(), "systemd-analyze", "verify", "--man=no", fmt.Sprintf("user@%d.service", os.Getuid()))
		// At this level it prints the unit's settings.
		verify.Env = append(os.Environ(), "SYSTEMD_LOG_LEVEL=debug", "SYSTEMD_UNIT_PATH="+root+"/etc:"+root+"/usr")
		if out, err := verify.CombinedOutput(); !strings.Contains(string(out), "TimeoutStopSec: "+limit+"\n") {
			t.Fatalf("the limit is not %s: %v\n%s", limit, err, out)
		}
	}
	expect("5s")
	_, remedy := Check(t.Context())
	if !strings.Contains(remedy, " /etc/systemd/system/") {
		t.Fatalf("the remedy writes to another directory: %s", remedy)
	}
	remedy = strings.ReplaceAll(remedy, "/etc/systemd/system", root+"/etc")
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", remedy).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", remedy, err, out)
	}
	expect("6min")
}
