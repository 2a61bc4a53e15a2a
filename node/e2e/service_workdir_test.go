package e2e

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A file server without a directory serves its working directory.
func TestProgramStartsInAnEmptyDirectory(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	for _, tun := range []string{"auto", "never"} {
		t.Run(tun, func(t *testing.T) {
			t.Parallel()
			hosts, addrs := oneMachine(t)
			n := newNode(t, hosts[0], "n1", addrs[0]).up("--tun", tun)
			n.serve("files", "host", "sh", "-c", `echo "[$(ls -A && pwd -P >/dev/null && echo listed)]"; exec sleep 1000`)
			n.waitPrints("[listed]", "service", "logs", "--raw", "files")
			n.waitPrints("", "exec", "files.1", "ls", "-A")
		})
	}
}
