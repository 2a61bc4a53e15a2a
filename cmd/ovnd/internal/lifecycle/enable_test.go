//go:build linux

package lifecycle

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// fakeSystemd puts a systemctl and a loginctl on the PATH that record their calls.
// lingering says whether the user may enable lingering.
func fakeSystemd(t *testing.T, lingering bool) (told func() string) {
	t.Helper()
	dir := t.TempDir()
	log := filepath.Join(dir, "log")
	refuse := ""
	if !lingering {
		refuse = "[ \"$1\" != enable-linger ] || { echo Access denied; exit 1; }"
	}
	for _, name := range []string{"systemctl", "loginctl"} {
		script := fmt.Sprintf("#!/bin/sh\necho %s \"$@\" >>%s\n%s\n", name, log, refuse)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(script), 0o755); err != nil { //nolint:gosec // a program
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	was := executable
	executable = func() (string, error) { return "/opt/bin/ovnd", nil }
	t.Cleanup(func() { executable = was })
	return func() string {
		text, _ := os.ReadFile(log)
		_ = os.Remove(log)
		return string(text)
	}
}

func TestEnable(t *testing.T) {
	told := fakeSystemd(t, true)
	dir := shortDir(t)
	c := &cli.CLI{StateDir: dir, Out: &strings.Builder{}, Err: &strings.Builder{}}
	u, err := unitOf(c)
	if err != nil {
		t.Fatal(err)
	}
	if want := filepath.Join(os.Getenv("XDG_CONFIG_HOME"), "systemd/user", u.Name); u.Path != want {
		t.Errorf("the unit is %s, want %s", u.Path, want)
	}

	ovnd := func(command string) string {
		got := ovndCommand(t, "--state-dir", dir, command)
		if got.code != 0 || got.err != "" {
			t.Errorf("%s: %+v", command, got)
		}
		return got.out
	}
	if got := ovnd("enable"); got != "The node starts with the machine: "+u.Path+"\n" {
		t.Errorf("enable: %s", got)
	}
	uid := fmt.Sprint(os.Getuid())
	diff(t, "enable", told(), "systemctl --user show-environment\nloginctl show-user "+uid+" --property=Linger\nloginctl enable-linger\n"+
		"systemctl --user daemon-reload\nsystemctl --user enable --now "+u.Name+"\n"+
		"systemctl show --property=TimeoutStopUSec --value user@"+uid+".service\n")
	ovnd("enable") // the second call must remember that lingering was off at first
	told()
	ovnd("disable")
	diff(t, "disable", told(), "systemctl --user disable --now "+u.Name+"\nloginctl disable-linger\nsystemctl --user daemon-reload\n")
	if _, err := os.Stat(u.Path); err == nil {
		t.Error("the unit is left")
	}
	if got := ovnd("disable"); !strings.HasPrefix(got, "There is no unit") || told() != "" {
		t.Errorf("disable again: %s", got)
	}
}

// Without the right to linger, or without systemd, the error says what to do.
func TestEnableRefused(t *testing.T) {
	fakeSystemd(t, false)
	dir := shortDir(t)
	got := ovndCommand(t, "--state-dir", dir, "enable")
	if got.code != 0 || !strings.Contains(got.out, "starts at login") || !strings.Contains(got.err, "loginctl enable-linger") {
		t.Errorf("%+v", got)
	}
	t.Setenv("PATH", t.TempDir())
	if got = ovndCommand(t, "--state-dir", dir, "enable"); got.code != 1 ||
		!strings.Contains(got.err, "~/.profile") || !strings.Contains(got.err, "@reboot /opt/bin/ovnd --state-dir "+dir+" up\n") {
		t.Errorf("%+v", got)
	}
}

// With Ubuntu's limit for the stop of a user's services, enable prints the command that raises it.
func TestShortStopLimit(t *testing.T) {
	fakeSystemd(t, true)
	script, err := exec.LookPath("systemctl")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(script, []byte("#!/bin/sh\necho 5s\n"), 0o755); err != nil { //nolint:gosec // a program
		t.Fatal(err)
	}
	got := ovndCommand(t, "--state-dir", shortDir(t), "enable")
	if got.code != 0 || !strings.Contains(got.err, "after 5s") || !strings.Contains(got.err, "TimeoutStopSec=6min") {
		t.Errorf("%+v", got)
	}
}

// A new unit whose node cannot start is removed: systemd would try for ever. One that
// existed stays.
func TestEnableInVain(t *testing.T) {
	fakeSystemd(t, true)
	script, err := exec.LookPath("systemctl")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(script, []byte("#!/bin/sh\n[ \"$2\" != enable ] || { echo Job failed; exit 1; }\n"), 0o755); err != nil { //nolint:gosec // a program
		t.Fatal(err)
	}
	dir := shortDir(t)
	got := ovndCommand(t, "--state-dir", dir, "enable")
	if got.code != 1 || !strings.Contains(got.err, "Job failed") || !strings.Contains(got.err, "ovnd --state-dir "+dir+" up") {
		t.Errorf("%+v", got)
	}
	u, err := unitOf(&cli.CLI{StateDir: dir})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(u.Path); err == nil {
		t.Errorf("%s is left behind", u.Path)
	}
	if err := os.WriteFile(u.Path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	ovndCommand(t, "--state-dir", dir, "enable")
	if _, err := os.Stat(u.Path); err != nil {
		t.Error(err)
	}
}
