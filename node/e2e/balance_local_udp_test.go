package e2e

import (
	"fmt"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// ovnd.balance=local serves a UDP server that listens on the address of its host name.
func TestLocalBalanceServesOwnAddrUDP(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	n.loadTools("socat")
	n.must("network", "create", "net")
	n.serve("own", "--network", "net", "-p", "8001:80/udp", "--label", "ovnd.balance=local", "tools",
		"sh", "-c", `exec socat "UDP4-RECVFROM:80,fork,bind=$(busybox hostname -i | busybox cut -d' ' -f1)" PIPE`)
	eventually.NoError(n.t, "the server answers", func() error {
		if r := n.program(nil, "sh", "-c", "echo served | socat - UDP:"+n.addr+":8001"); r.stdout != "served\n" {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}
