package background

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestUnitText(t *testing.T) {
	const dir = "/srv/n2"
	u := NewUnit("/home/u/.config", dir)
	text := u.text("/opt/100% $mine/ovnd")
	for _, want := range []string{"ExecStart=\"/opt/100%% $$mine/ovnd\" --state-dir \"" + dir + "\" up --foreground\n", "Type=notify\n", "\"PATH="} {
		if !strings.Contains(text, want) {
			t.Errorf("no %s in\n%s", want, text)
		}
	}
	verifyUnit(t, u.text("/bin/true"))
	t.Run("variable", func(t *testing.T) { // systemd replaces variables in commands only
		t.Setenv("XDG_STATE_HOME", "/$x/100%")
		t.Setenv("https_proxy", "http://proxy.test:3128")
		text := u.text("/bin/true")
		for _, want := range []string{"\"XDG_STATE_HOME=/$x/100%%\"\n", "\"https_proxy=http://proxy.test:3128\"\n"} {
			if !strings.Contains(text, want) {
				t.Errorf("no %s in\n%s", want, text)
			}
		}
	})
}

// verifyUnit checks a unit with systemd, if it is installed.
func verifyUnit(t *testing.T, text string) {
	t.Helper()
	analyze, err := exec.LookPath("systemd-analyze")
	if err != nil {
		t.Log("no systemd-analyze on this machine")
		return
	}
	file := filepath.Join(t.TempDir(), "ovnd.service")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(analyze, "verify", "--user", "--man=no", file)
	cmd.Env = append(os.Environ(), "XDG_RUNTIME_DIR="+t.TempDir())
	// It also warns of the machine's other units.
	if out, err := cmd.CombinedOutput(); err != nil || strings.Contains(string(out), "ovnd.service") {
		t.Errorf("%v: %s\n%s", err, out, text)
	}
}
