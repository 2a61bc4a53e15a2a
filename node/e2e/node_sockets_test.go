package e2e

import (
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestSockets checks the listening sockets, as in ss -lntu: the swarm's port on a
// manager, gossip and VXLAN, each at the node's own address. The only other one is
// SwarmKit's own on a manager, at loopback.
func TestSockets(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeNodes(t, hosts, addrs)
	nodes[0].must("network", "create", "-d", "overlay", "--attachable", "net")
	for i, n := range nodes {
		n.startAgent("--network", "net", "--name", "a")
		want := []string{
			"tcp " + addrs[i] + ":7946",
			"udp " + addrs[i] + ":4789",
			"udp " + addrs[i] + ":7946",
		}
		got := listening(t, hosts[i])
		if i == 0 {
			want = slices.Insert(want, 0, "tcp "+addrs[i]+":2377")
			if len(got) > 0 && strings.HasPrefix(got[0], "tcp 127.0.0.1:") {
				got = got[1:]
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s listens on %q, want %q", n.name, got, want)
		}
	}
}

// States of sockets in /proc/net (include/net/tcp_states.h).
const (
	stateEstablished = "01" // TCP
	stateListen      = "0A" // TCP
	stateClose       = "07" // UDP, not connected
)

// listening returns the sockets in the host's namespace that accept packets from any
// address.
func listening(t *testing.T, h *lab.Host) []string {
	t.Helper()
	var list []string
	for _, proto := range []struct{ name, state string }{{"tcp", stateListen}, {"tcp6", stateListen}, {"udp", stateClose}, {"udp6", stateClose}} {
		for _, s := range socketsIn(t, h, proto.name, proto.state) {
			list = append(list, strings.TrimSuffix(proto.name, "6")+" "+s.local.String())
		}
	}
	slices.Sort(list)
	return list
}

type socketEnds struct{ local, remote netip.AddrPort }

// socketsIn returns the sockets of a table in /proc/net that have a state.
func socketsIn(t *testing.T, h *lab.Host, name, state string) (list []socketEnds) {
	t.Helper()
	var table []byte
	err := h.Do(func() (err error) {
		table, err = os.ReadFile("/proc/thread-self/net/" + name)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range strings.Split(string(table), "\n")[1:] {
		if fields := strings.Fields(line); len(fields) > 3 && fields[3] == state {
			list = append(list, socketEnds{procAddr(t, fields[1]), procAddr(t, fields[2])})
		}
	}
	return list
}

// procAddr parses ADDR:PORT from /proc/net, which contains words of the address in the
// machine's byte order; here that is little endian.
func procAddr(t *testing.T, s string) netip.AddrPort {
	t.Helper()
	var port uint16
	addr, hexPort, _ := strings.Cut(s, ":")
	if _, err := fmt.Sscanf(hexPort, "%X", &port); err != nil {
		t.Fatal(err)
	}
	b, err := hex.DecodeString(addr)
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(b); i += 4 {
		slices.Reverse(b[i : i+4])
	}
	a, _ := netip.AddrFromSlice(b)
	return netip.AddrPortFrom(a, port)
}
