package packaging

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// The .deb and the .rpm have the number that their program says.
func TestPackageVersion(t *testing.T) {
	version, _, _ := buildinfo.Read()
	next, _, _ := strings.Cut(version, "+")
	for module, want := range map[string]string{
		"": next, "1.2.3": "1.2.3", "0.0.0-20261228120000-2993e20d0000+dirty": next + "+20261228120000.2993e20",
	} {
		out, err := exec.Command(lab.Program(t, "bash"), "packages.sh", "version", module).CombinedOutput()
		if got := strings.TrimSpace(string(out)); err != nil || got != want {
			t.Errorf("for %q: %q, %v; want %q", module, got, err, want)
		}
	}
}
