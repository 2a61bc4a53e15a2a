package e2e

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestFirstLines: a client that reads the log right after the start finds the first lines there, as on Docker.
func TestFirstLines(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	tools := saveTools(t)
	n := singleNode(t)
	n.must("image", "load", "-i", tools)
	// A busy machine may need longer than the node waits. Without the wait no attempt succeeds.
	const script = `curl -s --unix-socket /var/run/docker.sock -XPOST http://d/containers/late/restart?t=0 --next ` +
		`-s --unix-socket /var/run/docker.sock "http://d/containers/late/logs?stdout=1&since=$(busybox date +%s)" | busybox grep -ao first; busybox sleep 2`
	n.must("container", "create", "--name", "late", "tools", "sh", "-c", "busybox usleep 50000; echo first; exec busybox sleep 600")
	n.must("container", "run", "-d", "--name", "client", "-v", "/var/run/docker.sock:/var/run/docker.sock", "tools")
	n.waitScript("client", script, "^first")
}
