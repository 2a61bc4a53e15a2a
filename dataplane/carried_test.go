package dataplane

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
)

// Packets that the kernel has carried count like those of the switch: for the sandbox,
// the stack and the network.
func TestCarried(t *testing.T) {
	w, a, _ := newStar(t)
	hub := w.nodes[0].stack(StackPortConfig{NetworkID: starID, Addrs: []netip.Addr{netip.MustParseAddr("172.18.0.1")}, Hub: true}, true)
	if err := a.tryPing(netip.MustParseAddr("172.18.0.1"), lab.Ping{}, testTimeout); err != nil {
		t.Fatal(err)
	}
	counts := func() (port, stack PortStats, total Ledger) {
		st := w.nodes[0].sw.Stats()
		for _, p := range st.Ports {
			switch p.Name {
			case "sa":
				port = p
			case "stack":
				stack = p
			}
		}
		return port, stack, st.Total
	}
	w.checkLedgers() // waits until the reply is counted
	portBefore, stackBefore, before := counts()
	hub.port.Carried(a.port, Count{3, 300}, Count{5, 5000})
	port, stack, total := counts()
	for what, got := range map[string][2]Count{
		"into the sandbox":   {portBefore.In, port.In},
		"from the stack":     {stackBefore.Out, stack.Out},
		"out of the sandbox": {portBefore.Out, port.Out},
		"into the stack":     {stackBefore.In, stack.In},
		"sent in all":        {before.PortIn, total.PortIn},
		"delivered in all":   {before.PortOut, total.PortOut},
	} {
		want := map[string]Count{
			"into the sandbox": {3, 300}, "from the stack": {3, 300}, "out of the sandbox": {5, 5000}, "into the stack": {5, 5000},
			"sent in all": {8, 5300}, "delivered in all": {8, 5300},
		}[what]
		if diff := (Count{got[1].Packets - got[0].Packets, got[1].Bytes - got[0].Bytes}); diff != want {
			t.Errorf("%s: %+v more, want %+v", what, diff, want)
		}
	}
	w.checkLedgers()
}
