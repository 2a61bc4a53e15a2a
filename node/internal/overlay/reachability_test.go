package overlay

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestWorkerWithoutManagerRoams(t *testing.T) {
	n := newNode(t, "a")
	n.control.state.worker, n.control.state.err = true, errors.New("no certificate") // so nothing is measured
	roams := func(addr string) bool { return n.o.roams(t.Context(), ip(addr)) }
	prints(t, "at first, and on loopback", "true false", roams("192.0.2.1"), roams("127.0.0.1"))
	check(t, os.MkdirAll(n.o.gossipDir(), 0o700))
	equal(t, "after a version without verdicts", roams("192.0.2.1"), false)
	n.withVerdict(false)
	equal(t, "at a new address", roams("192.0.2.1"), true)
	n.control.state.chosen = true
	equal(t, "at a chosen address", roams("192.0.2.1"), false)

	obstruct(t, n.o.gossipDir(), "nat.json")
	wantError(t, n.o.editNATState(func(*natState) {}), "nat.json")
	n.awaitLog("cannot load the last result")
	n.awaitLog("cannot save the result")
}

func TestRoamingNodeKeepsItsPort(t *testing.T) {
	n := newNode(t, "a")
	n.control.state.offline = true
	first := n.start().status().Addresses
	equal(t, "addresses", first, types.Addresses{Advertise: n.addr, Roaming: true, Control: n.swarmPort(), DataPath: n.traverse.data})
	equal(t, "saved port", n.o.loadNATState().Port, first.DataPath.Port())
	n.stop()

	taken := must(net.ListenUDP("udp", nil))
	defer taken.Close()
	port := addrPort(taken.LocalAddr().String()).Port()
	check(t, n.o.editNATState(func(s *natState) { s.Port = port }))
	equal(t, "port to try", n.o.chooseAddrs(t.Context(), n.addr, n.addr).underlay.Port(), port)
	if now := n.start().sw.UnderlayAddr().Port(); now == port || n.o.loadNATState().Port != now {
		t.Errorf("port %d is in use: the node has %d, and has saved %+v", port, now, n.o.loadNATState())
	}
}

func TestNodeRestartsAtLastingAddress(t *testing.T) {
	n := newNode(t, "a")
	n.control.state.name = "a.example"
	synctest.Test(t, func(t *testing.T) {
		m := &Membership{
			overlay: n.o, networks: &networks{vtep: n.addr},
			addrs: [2]netip.Addr{n.addr, n.addr}, restart: make(chan string, 1), traverse: &traversal{networkNews: make(chan struct{})},
		}
		go m.watchReachability(t.Context())
		moveTo := func(addr netip.Addr) {
			synctest.Wait()
			n.control.set(func(s *controlState) { s.movedTo = addr })
		}
		for _, addr := range []netip.Addr{loopback, loopback, {}} { // for a moment
			time.Sleep(moveDelay / 4)
			moveTo(addr)
			m.traverse.networkNews <- struct{}{}
		}
		moveTo(ip("127.0.0.2")) // without news, as when the name's address changes
		began := time.Now()
		equal(t, "reason", <-m.Restart(), "this machine has another address, 127.0.0.2")
		equal(t, "delay", time.Since(began), nameInterval+moveDelay)
		time.Sleep(3 * minRemeasure) // the watcher must not block while the channel of Restart has no reader
	})
}

func TestNodeNoticesChangeOfNetwork(t *testing.T) {
	n := newNode(t, "a")
	n.control.state.offline, n.control.state.movedTo = true, loopback
	n.control.state.worker = true
	n.start()
	eventually.True(t, "the first check", func() bool { return n.status().Addresses.Advertise == loopback })
	n.control.set(func(s *controlState) { s.movedTo = ip("192.0.2.1") })
	eventually.True(t, "the new address", func() bool { // the first change may precede the watch
		defer giveMachine(t, "192.0.2.1/24")()
		return eventually.Within(time.Second).Holds(func() bool { return n.status().Addresses.Advertise == ip("192.0.2.1") })
	})
}

func (n *testNode) awaitRelay() {
	n.t.Helper()
	eventually.True(n.t, "a connection to a relay", func() bool { return len(n.status().Relay.Via) > 0 })
}

// checker stops the node's own checks, and returns a watcher for the test to call.
func (n *testNode) checker() *reachability {
	check(n.t, n.network.Stop(eventually.Patience))
	return &reachability{Membership: n.Membership, delay: backoff.New(time.Hour, time.Hour)}
}

func TestRoamingWorkerIsMeasuredAgain(t *testing.T) {
	a := newNode(t, "a")
	a.o.cfg.NoRelay = true
	b := a.withRelay().start().newWorker("b")
	b.addr, b.control.state.addr = loopback, loopback // the source of its connections
	eventually.True(t, "the first verdict", func() bool {
		os.RemoveAll(b.o.gossipDir()) // a pause may have spoiled the last measurement
		return !b.o.roams(t.Context(), b.addr) && b.o.loadNATState() == natState{Local: loopback}
	})
	r := b.withVerdict(true).start().checker()
	b.awaitRelay()
	wantWarnings(t, b.warningsOf(types.WarnNoRelay), "No node relays for this one")
	reason := func() string { reason, _ := r.check(t.Context()); return reason }

	check(t, b.o.editNATState(func(s *natState) { s.Lost = time.Now() }))
	equal(t, "just after it was ruled out", reason(), "")
	check(t, b.o.editNATState(func(s *natState) { s.Lost = time.Time{} }))
	taken := must(net.ListenPacket("udp", b.dataPort()))
	equal(t, "with its port in use", reason(), "")
	taken.Close()
	equal(t, "before the next measurement", reason(), "")
	eventually.True(t, "a reason to restart", func() bool {
		r.next = time.Time{}
		return reason() == "the managers reach this node at 127.0.0.1 now"
	})
	equal(t, "roams after the restart", b.o.roams(t.Context(), b.addr), false)
}

func TestWorkerOfOtherFamilyIsRuledOut(t *testing.T) {
	b := newNode(t, "a").withRelay().start().newWorker("b").withVerdict(false).start()
	r := b.checker()
	b.awaitRelay()
	reason := func() string { reason, _ := r.check(t.Context()); return reason }
	equal(t, "with IPv4", reason(), "")
	b.control.set(func(s *controlState) { s.addr = ip("::1") })
	equal(t, "with IPv6", reason(), "NAT or a proxy lies between this node and the managers now")
	equal(t, "roams after the restart", b.o.roams(t.Context(), ip("::1")), true)
	obstruct(t, b.o.gossipDir(), "nat.json")
	equal(t, "if the verdict cannot be saved", reason(), "")
}
