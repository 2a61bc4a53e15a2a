package demo

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// limit is the maximum duration of a demo in seconds, on an idle machine.
const limit = 60

// The demo passes on an encrypted network, which includes all steps for a plain one,
// and with tasks without namespaces.
func TestWholeDemo(t *testing.T) {
	t.Cleanup(lab.Shared())
	ovnd := filepath.Join(t.TempDir(), "ovnd")
	if err := gocmd.BuildOvnd(ovnd); err != nil {
		t.Fatal(err)
	}
	t.Run("encrypted", func(t *testing.T) {
		t.Parallel()
		r := runWholeDemo(t, ovnd, "--encrypted")
		for _, title := range []string{"Each node has a session with the others", "The captured packets"} {
			if !slices.ContainsFunc(r.Steps, func(s Step) bool { return s.Title == title && len(s.Checks) > 0 }) {
				t.Errorf("there is no step %q", title)
			}
		}
	})
	t.Run("without TUN", func(t *testing.T) {
		tier.CI(t)
		t.Parallel()
		runWholeDemo(t, ovnd, "--tun", "never")
	})
}

func runWholeDemo(t *testing.T, ovnd string, args ...string) (r Report) {
	t.Helper()
	cmd := exec.Command(ovnd, append([]string{"demo", "--json"}, args...)...)
	cmd.Stderr = os.Stderr
	out, runErr := cmd.Output()
	if err := json.Unmarshal(out, &r); err != nil {
		t.Fatalf("%v, report %q: %v", runErr, out, err)
	}
	for _, s := range r.Steps {
		if s.Skipped != "" {
			t.Logf("%s: skipped: %s", s.Title, s.Skipped)
		}
		for _, c := range s.Checks {
			if !c.OK {
				t.Errorf("%s: expected\n%s\nand saw\n%s", s.Title, c.Expected, c.Seen)
			}
		}
	}
	if runErr != nil || !r.OK {
		t.Errorf("exit status %v, report %v", runErr, r.OK)
	}
	if tier.Soaking() && r.Seconds > limit {
		t.Errorf("it took %.0f s, more than %d", r.Seconds, limit)
	}
	if _, err := os.Lstat(r.StateDir); !os.IsNotExist(err) {
		t.Errorf("%s is left: %v", r.StateDir, err)
	}
	return r
}
