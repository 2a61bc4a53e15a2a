package e2e

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A worker behind NAT keeps its process when it changes its Wi-Fi, so its session with the managers
// has to move. No heartbeat is due during the test.
func TestSessionFollowsNetworkChange(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	i := newInternet(t, "198.51.100", site{name: "server"}, site{name: "laptop", lan: "192.168.1"},
		site{name: "cafe", lan: "192.168.8"}, site{name: "hotel", lan: "192.168.9"})
	m := i.first(t, "server")
	m.must("swarm", "update", "--dispatcher-heartbeat", "10m")
	n := i.join(t, m, "laptop")[0]
	laptop := i.machines["laptop"].host

	// The hotel gives the laptop the address that it had in the café.
	device := "eth0"
	for _, place := range []string{"cafe", "hotel"} {
		old, err := laptop.Netlink().LinkByName(device)
		if err == nil {
			err = laptop.Netlink().LinkDel(old)
		}
		if err != nil {
			t.Fatal(err)
		}
		device = place
		router := i.machines[place].router
		i.lab.Veth(1500, lab.End{Host: laptop, Name: device, Addrs: []string{"172.16.0.2/24"}},
			lab.End{Host: router, Name: "wlan", Addrs: []string{"172.16.0.1/24"}})
		laptop.Route("0.0.0.0/0", device, netip.MustParseAddr("172.16.0.1"))

		// TCP's keep-alive would find the dead connection after 15 s.
		eventually.Within(10*time.Second).NoError(m.t, "the laptop has a session from the "+place, func() error {
			if at := m.must("node", "inspect", "laptop", "--format", "{{.Status.Addr}}"); at != i.machines[place].public {
				return errors.New("it is at " + at)
			}
			return nil
		})
	}
	n.must("run", "--network", "plain", "--", "true")
}
