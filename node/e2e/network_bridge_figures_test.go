package e2e

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestBridgeFigures is the benchmark of "Bridges" in docs/reference/performance.md. It measures the newest release too.
func TestBridgeFigures(t *testing.T) {
	tier.Soak(t) // it measures, on an idle machine
	const rounds = 41
	n := bridgeWithServers(t, ovndPath)
	engines := []*contender{{name: "ovnd", node: n}, {name: "release", node: bridgeWithServers(t, newestRelease(t))}}
	compare(t, "Gbit/s between containers", rounds, engines, func(e *contender) float64 { return e.node.iperf("client", "server") })
	compare(t, "Gbit/s to the outside", rounds, engines, func(e *contender) float64 { return e.node.iperf("client", outside4) })
	compare(t, "Gbit/s from the outside", rounds, engines, func(e *contender) float64 { return e.node.iperf("client", outside4, "-R") })
	compare(t, "Gbit/s by a published port", rounds, engines, func(e *contender) float64 { return e.node.iperf("", machine4) })
	compare(t, "ms for container run", rounds, engines, func(e *contender) float64 {
		return milliseconds(timed(func() { e.runContainer(t, "--rm", "tools", "busybox", "true") }))
	})

	n.createBridge("--subnet 172.28.2.0/24 far")
	n.runOn("router", "far --ip 172.28.2.2 --cap-add NET_ADMIN")
	n.must("network", "connect", "--ip", "172.28.1.254", "net", "router")
	n.runOn("behind", "far --ip 172.28.2.3 --cap-add NET_ADMIN")
	n.script("client", "ip route add 172.28.2.0/24 via 172.28.1.254")
	n.script("behind", "ip route add 172.28.1.0/24 via 172.28.2.2; busybox mkdir -p /tmp; iperf3 -sD")
	printMedians(t, "Gbit/s", rounds,
		subject{"routed", func() float64 { return n.iperf("client", "172.28.2.3") }},
		subject{"direct", func() float64 { return n.iperf("client", "server") }})

	// The new owner's ping is answered only after the neighbour has taken the announcement.
	owners := []string{"client eth0", "router eth1"}
	printMedians(t, "ms until a floating address is answered", rounds, subject{"ovnd", func() float64 {
		slices.Reverse(owners)
		name, device, _ := strings.Cut(owners[0], " ")
		out := n.must("exec", name, "bash", "-ec", `a=172.28.1.100; ip addr add $a/32 dev $0; began=${EPOCHREALTIME/.}
			busybox arping -qU -c 1 -I $0 $a &>/dev/null &
			until curl -so /dev/null -m 0.02 --interface $a server; do :; done; echo $((${EPOCHREALTIME/.} - began)); ip addr del $a/32 dev $0`, device)
		microseconds, _ := strconv.ParseFloat(out, 64)
		return microseconds / 1000
	}})
}

func bridgeWithServers(t *testing.T, program string) *node {
	n, outside := nodeWithOutside(t)
	n.exe = freshCopy(t, program)
	n.up().loadTools("ip", "iperf3", "bash")
	outside.node.host.Start(exec.Command(lab.Program(t, "iperf3"), "-s"))
	n.createBridge("--subnet 172.28.1.0/24 net")
	n.runOn("server", "net -p 5201:5201 --tmpfs /tmp")
	n.script("server", "iperf3 -sD")
	n.runOn("client", "net --cap-add NET_ADMIN --tmpfs /tmp")
	return n
}

// iperf returns the Gbit/s of one TCP flow of 1 GiB from a container, or without one from the machine.
func (n *node) iperf(container string, args ...string) float64 {
	n.t.Helper()
	args = append([]string{"iperf3", "--json", "-n", "1G", "-c"}, args...)
	var report struct {
		End struct {
			Received struct {
				Rate float64 `json:"bits_per_second"`
			} `json:"sum_received"`
		}
	}
	eventually.NoError(n.t, "iperf3 measures", func() error { // its server pauses between two clients
		var r result
		if container == "" {
			r = n.program(nil, args[0], args[1:]...)
		} else {
			r = n.run(append([]string{"exec", container}, args...)...)
		}
		if json.Unmarshal([]byte(r.stdout), &report) != nil || report.End.Received.Rate == 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	return report.End.Received.Rate / 1e9
}
