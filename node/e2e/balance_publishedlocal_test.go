package e2e

import (
	"fmt"
	"net/netip"
	"regexp"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

var clientLine = regexp.MustCompile(`(?m)^client: +(\S+)$`)

// TestPublishedToOwnTask: a published port reaches a task on the same node through the
// kernel, from the first connection on, although the task's program takes a while until it
// listens. The task sees a stand-in, and the node counts the packets on the gateway bridge. A
// capture shows them, because connections use the switch while one is running.
func TestPublishedToOwnTask(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	n.serve("web", "-p", "7000:80", "host", "bash", "-c", `sleep 0.7 && exec -a ovnd-whoami "$0"`, ovndPath)
	seen := func() netip.Addr {
		t.Helper()
		page := n.get("http://127.0.0.1:7000/")
		m := clientLine.FindStringSubmatch(page)
		if m == nil {
			t.Fatalf("the page names no client:\n%s", page)
		}
		at, err := netip.ParseAddrPort(m[1])
		if err != nil {
			t.Fatal(err)
		}
		return at.Addr()
	}
	traffic := func() (task, network uint64) {
		c := n.counters()
		for _, t := range c.Tasks {
			for _, nw := range t.Networks {
				if t.Service == "web" && nw.Name == overlay.BridgeID {
					task += nw.RxPackets
				}
			}
		}
		for _, nw := range c.Networks {
			if nw.Name == overlay.BridgeID {
				network = nw.RxPackets
			}
		}
		return task, network
	}
	direct := seen()
	eventually.NoError(n.t, "the connection is counted", func() error {
		if task, network := traffic(); task < 3 || network < task+3 { // both directions count there
			return fmt.Errorf("%d packets for the task, %d on the network", task, network)
		}
		return nil
	})

	n.captureFour("web.1", func() {
		if by := seen(); by != direct {
			t.Fatalf("the task sees %s as its client, and %s while packets are captured", direct, by)
		}
	})
}
