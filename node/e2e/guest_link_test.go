package e2e

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestGuestLink keeps one connection of a guest open while the way to its manager changes.
func TestGuestLink(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := lab.New(t)
	server, laptop, office := l.Host("server"), l.Host("laptop"), l.Host("office")
	l.Veth(1500,
		lab.End{Host: server, Name: "wan", Addrs: []string{"198.51.100.1/24"}},
		lab.End{Host: laptop, Name: "wan", Addrs: []string{"198.51.100.2/24"}})
	l.Veth(1500,
		lab.End{Host: laptop, Name: "lan", Addrs: []string{"172.16.0.1/24"}},
		lab.End{Host: office, Name: "lan", Addrs: []string{"172.16.0.2/24"}})
	m := newNode(t, server, "server", "198.51.100.1").up()
	m.must("network", "create", "-d", "overlay", "net")
	m.serve("web", "--network", "net", "ovnd/whoami")
	invitation := m.must("invite", "create", "-q", "--network", "net", "team")

	proxy := startHTTPProxy(t, laptop, "172.16.0.1:3128")
	behind := newNode(t, office, "office", "")
	behind.env = []string{"HTTPS_PROXY=http://172.16.0.1:3128"}
	behind.start("up", "--foreground", "--hostname", "office", "--join", invitation)
	behind.waitReady()
	behind.waitPage("web")
	if !slices.Contains(proxy.asked(), "198.51.100.1:2377") {
		t.Errorf("the proxy was asked for %q", proxy.asked())
	}
	behind.down()

	g := laptopOf(t, laptop, "laptop", invitation)
	exchange := echoFrom(g, "web")
	waitPath := func(want string) {
		t.Helper()
		eventually.NoError(g.t, "packets travel by "+want, func() error {
			exchange("by " + want)
			if got := g.status().Guest.Link.Path; got != want {
				return fmt.Errorf("they travel by %s", got)
			}
			return nil
		})
	}
	block := func(rule string) (open func()) {
		server.Nft(t, "table inet wall { chain in { type filter hook input priority 0; "+rule+" drop; }; }", "-f", "-")
		return func() { server.Nft(t, "", "delete", "table", "inet", "wall") }
	}
	waitPath("udp")
	open := block("udp length > 1300") // small packets would pass, and downloads hang
	waitPath("tls")
	open()
	waitPath("udp")

	laptop.Flush("wan")
	laptop.Addr("wan", "198.51.100.3/24")
	exchange("in the café")
	m.waitGuest("laptop", "has a new address", func(g types.Guest) bool { return g.From.String() == "198.51.100.3" })

	if tier.Soaking() {
		open = block("ip saddr 198.51.100.3")
		g.suspend()
		eventually.Within(2*time.Minute).NoError(m.t, "the manager gives the sleeping guest up", func() error {
			if state := m.must("guest", "inspect", "--format", "{{.State}}", "laptop"); state != types.GuestDisconnected {
				time.Sleep(time.Second)
				return fmt.Errorf("it is %s", state)
			}
			return nil
		})
		open()
		g.process.Signal(syscall.SIGCONT)
		exchange("after sleep")
	}
}

// TestGuestOnSlowLine measures an echo beside an upload, where only TCP passes.
func TestGuestOnSlowLine(t *testing.T) {
	tier.Soak(t) // it needs an idle machine
	lab.Program(t, "tc")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "server", addrs[0]).up()
	m.must("network", "create", "-d", "overlay", "net")
	m.serve("web", "--network", "net", "ovnd/whoami")
	m.host.Nft(t, "table inet wall { chain in { type filter hook input priority 0; udp dport 2377 drop; }; }", "-f", "-")
	g := laptopOf(t, hosts[1], "laptop", m.must("invite", "create", "-q", "--network", "net", "team"))
	g.mustShell(`tc qdisc add dev "$(ip route get "$1" | grep -o 'dev [^ ]*' | cut -c 5-)" root tbf rate 4mbit burst 16k latency 40ms`, m.addr)
	exchange := echoFrom(g, "web")
	upload := g.attend(g.command(context.Background(), "nc", "web", "7"))
	go io.Copy(upload.stdin, rand.Reader)

	const warmUp, duration, limit = 10 * time.Second, 10 * time.Second, 300 * time.Millisecond
	var trips []time.Duration
	for began := time.Now(); time.Since(began) < warmUp+duration; {
		sent := time.Now()
		exchange("are you there?")
		if sent.Sub(began) > warmUp {
			trips = append(trips, time.Since(sent))
		}
	}
	slices.Sort(trips)
	median, rate := trips[len(trips)/2], float64(len(upload.out.String()))*8/1e6/(warmUp+duration).Seconds()
	t.Logf("an echo takes %v beside an upload of %.1f Mbit/s", median.Round(time.Millisecond), rate)
	if median > limit || rate < 3 {
		t.Errorf("want at most %v, and at least 3 Mbit/s", limit)
	}
}
