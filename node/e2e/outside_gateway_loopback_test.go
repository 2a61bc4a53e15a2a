package e2e

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A task reaches the published ports of its node at its gateway, but never as a program of the machine.
func TestGatewayIsNoLoopbackClient(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	for _, publish := range []string{"127.0.0.1", "0.0.0.0"} {
		t.Run(publish, func(t *testing.T) {
			t.Parallel()
			n, _ := nodeWithOutside(t)
			n.up("--publish-addr", publish).loadTools()
			n.createBridge("--subnet 172.28.1.0/24 others")
			n.runOn("stranger", "others")
			n.runOn("db", "bridge -p 127.0.0.1:8001:80")
			n.runOn("open", "bridge -p 8002:80")
			n.must("network", "create", "back")
			n.serve("admin", strings.Fields("--network back -p 8003:80 --label ovnd.allow.80=127.0.0.0/8 tools")...)
			for _, port := range []string{"8001", "8002", "8003"} {
				n.waitURL("127.0.0.1:"+port, "served")
			}
			n.waitScript("stranger", fetchPage+"172.28.1.1:8002", "served")
			n.wantFailure("stranger", fetchPage+"172.28.1.1:8001")
			n.wantFailure("stranger", fetchPage+"172.28.1.1:8003")
		})
	}
}
