package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// TestFailedStart: a task that cannot be started releases its ports at once. So the
// next tasks fail for the same reason, and not because the port is in use.
func TestFailedStart(t *testing.T) {
	t.Parallel()
	m := singleNode(t)
	logs := filepath.Join(m.stateDir, "sandboxes", "logs")
	if err := os.Rename(logs, logs+".away"); err != nil {
		t.Fatal(err)
	}
	m.must("service", "create", "-d", "--name", "s", "-p", "mode=host,published=18080,target=80", "--restart-delay", "0s", "ovnd/whoami")
	eventually.NoError(m.t, "three tasks have failed", func() error {
		out := m.must("service", "ps", "--no-trunc", "--format", "{{.CurrentState}}: {{.Error}}", "s")
		if strings.Contains(out, "Rejected") || strings.Contains(out, "Running") {
			t.Fatal(out)
		}
		if strings.Count(out, "Failed") < 3 {
			return errors.New(out)
		}
		return nil
	})
	if err := os.Rename(logs+".away", logs); err != nil {
		t.Fatal(err)
	}
	m.waitPrints("1/1", "service", "ls", "--format", "{{.Replicas}}")
}
