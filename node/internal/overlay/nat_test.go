package overlay

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/nattraversal"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/config"
)

// Peers that cannot send through NAT are named as such, instead of being searched for.
func TestUnreachable(t *testing.T) {
	at := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, n}) }
	networks := []*directory.Snapshot{{
		Peers:       map[netip.Addr]string{at(1): directory.NewName(), at(2): directory.NewName(), at(3): "5cd547ec3efb"},
		Identities:  map[string]directory.Identity{"n1": {VTEP: at(1)}},
		StaticVTEPs: []directory.StaticVTEP{{VTEP: at(4)}},
	}}
	for addr, want := range map[netip.Addr]string{at(1): "", at(2): "", at(3): "Docker's node", at(4): "external device", at(5): ""} {
		if got := unreachable(networks, addr); got != want {
			t.Errorf("%s: %q, want %q", addr, got, want)
		}
	}
}

// A task that stops waits for handshakes with the farthest node, also through NAT.
func TestLongestRoundTrip(t *testing.T) {
	at := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, n}) }
	trips := map[netip.Addr]time.Duration{at(1): 5 * time.Millisecond, at(9): time.Second}
	paths := map[netip.Addr]nattraversal.Path{
		at(2): {Direct: netip.AddrPortFrom(at(2), 4789), RTT: 30 * time.Millisecond},
		at(3): {Relay: at(1), RTT: 20 * time.Millisecond},
	}
	pathTo := func(a netip.Addr) (nattraversal.Path, bool) { p, ok := paths[a]; return p, ok }
	for want, peers := range map[time.Duration][]byte{0: nil, 5 * time.Millisecond: {1}, 30 * time.Millisecond: {1, 2}, 40 * time.Millisecond: {1, 2, 3}} {
		on := make(map[netip.Addr]string)
		for _, n := range peers {
			on[at(n)] = ""
		}
		if got := longestOf(on, trips, pathTo); got != want {
			t.Errorf("peers %v: %v, want %v", peers, got, want)
		}
	}
}

// A worker that listens on no known port joins through a forwarded port of its manager.
func TestRoamingWorker(t *testing.T) {
	t.Parallel()
	giveMachine(t, "192.0.2.1/24", "192.0.2.2/24") // other nodes ignore a VTEP on loopback
	t.Run("direct", func(t *testing.T) { joinRoaming(t, ip("192.0.2.1"), "direct") })
	t.Run("blocked", func(t *testing.T) {
		b := joinRoaming(t, ip("192.0.2.2"), "by a")
		eventually.True(t, "a warning", func() bool { return len(b.warningsOf(types.WarnDataBlocked)) == 1 })
	})
}

// blockDataPort adds a routing rule before the one for local addresses.
func blockDataPort(t *testing.T, addr netip.Addr) {
	block, local := netlink.NewRule(), netlink.NewRule()
	block.Priority, block.Type, block.Dst = 1, unix.RTN_BLACKHOLE, netlink.NewIPNet(addr.AsSlice())
	block.Dport = netlink.NewRulePortRange(config.DefaultDataPathPort, config.DefaultDataPathPort)
	if err := netlink.RuleAdd(block); err != nil {
		t.Skipf("no policy routing: %v", err)
	}
	t.Cleanup(func() { netlink.RuleDel(block) })
	local.Priority, local.Table = 2, unix.RT_TABLE_LOCAL
	if netlink.RuleAdd(local) == nil { // an earlier run may have moved it
		local.Priority = 0
		check(t, netlink.RuleDel(local))
	}
}

func joinRoaming(t *testing.T, manager netip.Addr, path string) *testNode {
	t.Parallel()
	a := newNode(t, "a")
	a.addr, a.control.state.addr = manager, manager
	web := a.start().withKeys().web(plainNet, 11)
	if path != "direct" {
		blockDataPort(t, manager)
	}
	entry := serve(t, netip.AddrPortFrom(a.addr, 0), a.o.AcceptRelay).String()
	b := a.newWorker("b")
	b.control.state.offline, b.control.state.remotes = true, nil
	client := b.start().withKeys().client(plainNet, 10)
	b.control.set(func(s *controlState) { s.entry = entry })
	wakeup.Signal(b.control.changed)
	a.awaitEndpoint(plainNet, client.Addr(), true)
	b.awaitEndpoint(plainNet, web.Addr(), true)
	echo(t, client.DialContext, web.Addr(), 80)

	eventually.True(t, "the manager behind the entry", func() bool { return b.control.get().behindEntry == a.addr })
	eventually.True(t, "the relay", func() bool { return slices.Contains(b.status().Relay.Via, "a ("+entry+")") })
	eventually.NoError(t, "a path", func() error {
		var c types.Counters
		b.AddCounters(&c, noTasks)
		if p := b.status().Peers[0]; p.Path != path || c.Peers[0].Path != p.Path {
			return fmt.Errorf("peer %+v", p)
		}
		return nil
	})
	equal(t, "packets", b.Packets("", a.addr), types.PacketsSealed)
	wantError(t, a.o.MayManage("b"), "node b is behind NAT")
	check(t, b.o.MayManage("a"))
	return b
}
