package overlay

import (
	"io"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/netem"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func newFault(req netem.FaultRequest) *fault.Fault {
	return must(fault.New(netem.Fault{ID: "f", FaultRequest: req}))
}

func TestFaults(t *testing.T) {
	n := newNode(t, "a").start().balance(2, plainNet)
	client, db := n.client(plainNet, 10), netip.AddrPortFrom(on(plainNet, 11), 80)
	n.endpoint(plainNet, directory.Endpoint{Name: "db", Addr: db.Addr()})
	c := echo(t, client.DialContext, db.Addr(), 80)
	b := &bypass{bypassSource: &bypassSource{networkID: plainNet.ID, sw: n.sw}, from: client.Addr(), to: db}
	var resets atomic.Int32
	watch := func() (closed func()) { return n.sockets.watch(b, func() { resets.Add(1) }) }

	closed, delay := watch(), newFault(netem.FaultRequest{From: "client", To: "db", Delay: time.Millisecond})
	wantError(t, errorOf(n.PutFault(delay)), "open connection from client to port 80 of db")
	equal(t, "name of a free address", n.nameAt(plainNet.ID, on(plainNet, 99)), "10.0.1.99")
	equal(t, "bypass without a fault", n.sockets.decide(b), bypassAllowed)
	closed()
	applied := must(n.PutFault(delay))
	prints(t, "applied", "true false", applied.New, applied.Idle)
	equal(t, "new when renewed", must(n.PutFault(delay)).New, false)
	equal(t, "bypass with a delay", n.sockets.decide(b), bypassNotNew)
	parties := n.FaultParties(delay)
	prints(t, "parties", "2 [id1]", len(parties), parties[0].Networks)
	equal(t, "faults of the client", n.FaultsOf("client", plainNet.ID, encap.ProtocolTCP, db), []types.FaultRequest{delay.FaultRequest})
	equal(t, "faults on another network", n.FaultsOf("client", secretNet.ID, encap.ProtocolTCP, db), nil)
	var counters types.Counters
	n.AddCounters(&counters, noTasks)
	prints(t, "listed faults", "1 1", len(n.status().Faults), len(counters.Faults))
	// Neither a fault nor IPv6 gets a socket of the kernel.
	for _, ends := range [][2]netip.AddrPort{{netip.AddrPortFrom(client.Addr(), 0), db}, {addrPort("[fd00::1]:0"), addrPort("[fd00::2]:80")}} {
		remove := n.sockets.add(plainNet.ID, []netip.Addr{ends[1].Addr()}, localEnd{session: new(sandbox.Session), port: new(dataplane.Port)})
		_, ok := n.sockets.from(n.log, b.bypassSource)(t.Context(), ends[0], ends[1])
		equal(t, "socket to "+ends[1].String(), ok, false)
		remove()
	}
	n.RemoveFault("f")

	watch()
	must(n.PutFault(newFault(netem.FaultRequest{From: "client", To: "db", Reset: true})))
	wantReset(t, c)
	n.ReviewConnections()
	watch() // it has opened during the review
	eventually.True(t, "three resets", func() bool { return resets.Load() == 3 })
	n.RemoveFault("f")

	n.WatchFaults(func([]*fault.Fault) error { return io.EOF })
	equal(t, "error of a watcher", errorOf(n.PutFault(delay)), io.EOF)
}
