package guest

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

func task(host byte) wire.Endpoint {
	return wire.Endpoint{
		Addr: netip.AddrFrom4([4]byte{10, 0, 0, host}), ID: string('a' + rune(host)), Name: "web.1",
		ServiceID: "s", ServiceName: "web", VIP: netip.MustParseAddr("10.0.0.2"),
	}
}

func firstDirectory(young int64, set ...wire.Endpoint) *wire.Directory {
	return &wire.Directory{ID: "n", Young: young, Set: set, Network: &wire.Network{Name: "net", MTU: 1450, Subnets: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")}}}
}

func backends(ns *networks) int {
	if s := ns.store.Load("n").Services.At("s"); s != nil {
		return len(s.Backends)
	}
	return 0
}

// A manager that has just restarted knows no tasks. Connections to them would be reset if the guest believed it.
func TestEndpointsOutliveAYoungManager(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ns := newNetworks()
		ns.apply(firstDirectory(0, task(3), task(4), task(5)))
		ns.apply(firstDirectory(2000))
		ns.apply(&wire.Directory{ID: "n", Young: 2000, Set: []wire.Endpoint{task(3), task(4)}})
		if n := backends(ns); n != 3 {
			t.Errorf("%d backends while the manager is young, want 3", n)
		}
		time.Sleep(2001 * time.Millisecond)
		synctest.Wait()
		if n := backends(ns); n != 2 {
			t.Errorf("%d backends afterwards, want 2", n)
		}
		ns.apply(firstDirectory(0, task(4)))
		if n := backends(ns); n != 1 {
			t.Errorf("%d backends from a manager that knows all, want 1", n)
		}
	})
}

func TestNoSnapshotOfHalfAVersion(t *testing.T) {
	ns := newNetworks()
	first := firstDirectory(0, task(3))
	first.More = true
	ns.apply(first)
	if ns.store.Load("n") != nil {
		t.Error("a snapshot was published before its last part")
	}
	ns.apply(&wire.Directory{ID: "n", Set: []wire.Endpoint{task(4)}})
	if n := backends(ns); n != 2 {
		t.Errorf("%d backends, want 2", n)
	}
	ns.keep([]string{"other"})
	if ns.store.Load("n") != nil {
		t.Error("a removed network stays")
	}
}

// FuzzDirectory applies what a manager sends. No name may carry control characters to a terminal.
func FuzzDirectory(f *testing.F) {
	seed, _ := json.Marshal([]*wire.Directory{
		firstDirectory(5, task(3), wire.Endpoint{Addr: task(4).Addr, Name: "a\x1b[2J", ServiceID: "s", Replaces: true}),
		{ID: "n", Delete: []netip.Addr{task(3).Addr}, Services: []wire.Service{{Name: "web\n", TCP: []uint16{80}}}},
	})
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		var list []wire.Directory
		if json.Unmarshal(b, &list) != nil {
			return
		}
		ns := newNetworks()
		defer ns.clear()
		for i := range list {
			ns.apply(&list[i])
		}
		for _, snap := range ns.store.Networks() {
			text := snap.Name
			for _, ep := range snap.Endpoints.All() {
				text += ep.Name + ep.ServiceName + strings.Join(ep.TaskAliases, "") + strings.Join(ep.Aliases, "")
			}
			for name := range snap.ServiceNames {
				text += name
			}
			if strings.ContainsFunc(text, unicode.IsControl) {
				t.Fatalf("names %q", text)
			}
		}
	})
}
