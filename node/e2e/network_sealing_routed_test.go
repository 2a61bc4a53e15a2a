package e2e

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// Two workers have private addresses, and their default routes lead to the manager's machine. While that does
// not forward, their line stands for a public one: it must carry no clear text, not even the first packet.
func TestSealedUntilProbeAnswers(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := lab.New(t)
	hub := l.Host("hub")
	hub.Sysctl("net.ipv4.ip_forward", "0")
	var workers [2]*node
	for i := range workers {
		name, router, addr := fmt.Sprintf("w%d", i+1), fmt.Sprintf("10.8.%d.1", i+1), fmt.Sprintf("10.8.%d.2", i+1)
		h := l.Host(name)
		l.Veth(1500, lab.End{Host: h, Name: "ens3", Addrs: []string{addr + "/24"}}, lab.End{Host: hub, Name: name, Addrs: []string{router + "/24"}})
		h.Route("0.0.0.0/0", "ens3", netip.MustParseAddr(router))
		workers[i] = newNode(t, h, name, addr)
	}
	m := newNode(t, hub, "hub", "10.8.1.1").up()
	m.must("network", "create", "--attachable", "net")
	a, b := workers[0].up(m.joinArgs()...), workers[1].up(m.joinArgs()...)
	p := &tappedPair{wire: tap(t, "ens3", a.host), there: b.startAgent("--network", "net"), here: a.startAgent("--network", "net")}
	p.expectWire(types.PacketsSealed)

	hub.Sysctl("net.ipv4.ip_forward", "1")
	p.wire.watch(canary, []byte(canary))
	eventually.NoError(a.t, "packets on the private way are VXLAN", func() error {
		err := p.here.ask(nil, "canary", p.there.addr(), canary)
		if seen, all := p.wire.count(canary); seen == 0 {
			return fmt.Errorf("none of %d frames; %w", all, err)
		}
		return nil
	})
}
