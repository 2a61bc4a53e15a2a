package dataplane_test

import (
	"bytes"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/capture"
	"github.com/ovnd/ovnd/internal/lab"
)

// TestTap captures pings between two nodes of an encrypted network, at the task and
// between the nodes, in clear text, and one to an address that nobody has.
func TestTap(t *testing.T) {
	w := sealed(t, 2, false)
	a, b := w.nodes[0], w.nodes[1]
	ta, _ := w.task(a, "10.20.0.3"), w.task(b, "10.20.0.4")
	if err := ping(t, ta, "10.20.0.4", lab.Ping{}, time.Minute); err != nil {
		t.Fatal(err)
	}
	tap := func(cfg dataplane.TapConfig) *dataplane.Tap {
		t.Helper()
		cfg.Snaplen = 1 << 16
		tap, err := a.sw.AddTap(cfg)
		if err != nil {
			t.Fatal(err)
		}
		return tap
	}
	icmp, err := capture.ParseFilter("icmp")
	if err != nil {
		t.Fatal(err)
	}
	atTask, wire := tap(dataplane.TapConfig{Match: icmp.Match}), tap(dataplane.TapConfig{Underlay: true, Match: icmp.Match})
	drops, tcp := tap(dataplane.TapConfig{DropsOnly: true}), tap(dataplane.TapConfig{Match: func([]byte) bool { return false }})
	if err := ping(t, ta, "10.20.0.4", lab.Ping{Size: 200}, time.Minute); err != nil {
		t.Fatal(err)
	}
	if err := ping(t, ta, "10.20.0.99", lab.Ping{}, 100*time.Millisecond); err == nil {
		t.Fatal("an address outside of the network answers")
	}
	// Requests sent, answers received; a ping may have been repeated.
	count := func(tap *dataplane.Tap, ok func(dataplane.TappedPacket) bool) (n int) {
		t.Helper()
		packets, lost := tap.Read()
		for _, p := range packets {
			if ok(p) {
				n++
			}
		}
		if n == 0 || lost != 0 {
			t.Errorf("no packet as expected, %d lost, among %+v", lost, packets)
		}
		return n
	}
	var copies []dataplane.TappedPacket
	count(atTask, func(p dataplane.TappedPacket) bool {
		src, dst, ok := capture.Addrs(p.Data)
		if ok && p.Drop == "" && p.Sent && src.String() == "10.20.0.3" && dst.String() == "10.20.0.4" && p.Length == 200 && p.Port != "" {
			copies = append(copies, p)
			return true
		}
		return false
	})
	count(wire, func(p dataplane.TappedPacket) bool {
		return !p.Sent && p.Sealed && p.Peer == netip.MustParseAddr(b.addr.String()) && len(copies) > 0 &&
			bytes.Contains(p.Data, copies[0].Data[28:]) // the answer repeats the request's data
	})
	count(drops, func(p dataplane.TappedPacket) bool { return p.Sent && p.Drop == dataplane.DropNoRoute.String() })
	if packets, _ := tcp.Read(); len(packets) > 0 {
		t.Errorf("a tap that matches nothing copied %d packets", len(packets))
	}
	for range 4 {
		defer tap(dataplane.TapConfig{}).Close()
	}
	if _, err := a.sw.AddTap(dataplane.TapConfig{}); !errors.Is(err, dataplane.ErrTaps) || !strings.Contains(err.Error(), "end one") {
		t.Errorf("the ninth tap: %v", err)
	}
	for _, tap := range []*dataplane.Tap{atTask, wire, drops, tcp} {
		tap.Close()
	}
	if err := ping(t, ta, "10.20.0.4", lab.Ping{}, time.Minute); err != nil {
		t.Error(err)
	}
	w.until("the ledger closes", func() bool { return a.sw.Stats().Total.Closed() })
}
