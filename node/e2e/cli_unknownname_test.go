package e2e

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// While no registry answers, a name is refused instead of becoming a program of some node.
func TestUnansweredImage(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, _ := managerAndWorker(t)
	expectError(t, m.run("service", "create", "-d", "sleep", "9"), 1, "No such image: sleep", "write host/sleep", "ovnd image pull sleep")
	expectError(t, m.run("service", "create", "-d", "--constraint", "node.role==worker", "--entrypoint", "sh", "app"), 1, "write host/app")
	if out := m.must("service", "ls", "-q"); out != "" {
		t.Errorf("a service was created: %s", out)
	}
}
