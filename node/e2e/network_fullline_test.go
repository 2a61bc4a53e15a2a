package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestFullLine floods a worker, or a guest, behind a manager's slow network card. Pings to a local
// task and to a machine behind another card are neither lost nor delayed.
func TestFullLine(t *testing.T) {
	tier.Full(t)
	lab.Program(t, "ping")
	lab.Program(t, "iperf")
	for _, kind := range []string{"worker", "guest"} {
		t.Run(kind, func(t *testing.T) {
			l := lab.New(t)
			server := l.Host("server")
			var hosts []*lab.Host
			for i, name := range []string{"slow", "fast"} {
				h, gateway := l.Host(name), fmt.Sprintf("192.0.2.%d", 4*i+1)
				l.Veth(1500,
					lab.End{Host: server, Name: name, Addrs: []string{gateway + "/30"}},
					lab.End{Host: h, Name: "wan", Addrs: []string{fmt.Sprintf("192.0.2.%d/30", 4*i+2)}})
				h.Route("192.0.2.0/24", "wan", netip.MustParseAddr(gateway))
				hosts = append(hosts, h)
			}
			server.Sysctl("net.ipv4.ip_forward", "1")
			m := newNode(t, server, "server", "192.0.2.1").up().tolerateAbsence()
			m.must("network", "create", "--attachable", "--opt", "encrypted", "net")
			m.startAgent("--network", "net", "--name", "to-local")
			for i, h := range hosts {
				var n *node
				if kind == "guest" {
					n = laptopOf(t, h, h.Name(), m.must("invite", "create", "-q", "--network", "net", h.Name()))
				} else {
					n = newNode(t, h, h.Name(), fmt.Sprintf("192.0.2.%d", 4*i+2)).up(m.joinArgs()...)
				}
				n.startAgent("--network", "net", "--name", "to-"+h.Name())
				m.waitQuickPings("to-" + h.Name())
			}

			server.SlowCard(t, "slow", 50e6)
			m.attend(m.command(context.Background(), "run", "--network", "net", "--", "iperf", "-u", "-c", "to-slow", "-l", "1300", "-b", "150M", "-t", "300"))
			if kind == "guest" {
				m.waitGuest("slow", "has a full line", func(g types.Guest) bool { return g.Link.Drops["guest_send"] > 0 })
			} else {
				eventually.True(t, "the line is full", func() bool { return m.status().Drops["no_buffers"] > 0 })
			}
			m.waitQuickPings("to-local")
			m.waitQuickPings("to-fast")
		})
	}
}

// waitQuickPings waits until 20 pings in a row are answered, most of them within 10 ms.
func (n *node) waitQuickPings(name string) {
	n.t.Helper()
	eventually.NoError(n.t, "quick answers of "+name, func() error {
		out := n.run("run", "--network", "net", "--", "ping", "-n", "-c", "20", "-i", "0.02", "-W", "1", name).stdout
		count := func(pattern string) int { return len(regexp.MustCompile(pattern).FindAllString(out, -1)) }
		if count(`time=`) < 20 || count(`time=\d\.`) < 15 {
			return fmt.Errorf("ping says: %s", out)
		}
		return nil
	})
}
