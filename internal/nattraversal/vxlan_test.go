package nattraversal

import (
	"testing"
	"time"
)

// wantSealed checks whether both nodes of a pair seal because VXLAN does not pass, and that neither takes a detour.
func wantSealed(a, b *simNode, want bool) {
	a.w.t.Helper()
	for n, peer := range map[*simNode]*simNode{a: b, b: a} {
		if told, path := n.told(peer), n.Paths()[peer.self]; told.noVXLAN != want || path.VXLANBlocked != want || told.detour {
			a.w.t.Fatalf("%s has told its switch %+v, and its path is %+v; want sealing: %t", n.self, told, path, want)
		}
	}
}

// A pair seals while one direction drops VXLAN: from its first packet, and on a path that has worked.
func TestPathDropsVXLAN(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		a, b := w.add("198.51.100.11", ""), w.add("198.51.100.12", "")
		for _, within := range []time.Duration{900 * time.Millisecond, 3 * time.Second} {
			w.do(func() { b.noVXLAN = true })
			w.talk(a, b, within)
			wantSealed(a, b, true)
			w.do(func() { b.noVXLAN = false })
			w.talk(a, b, 2*time.Second)
			wantSealed(a, b, false)
		}

		// The warning of a resting path ends too, and then nothing is sent.
		w.do(func() { b.noVXLAN = true })
		w.talk(a, b, 3*time.Second)
		time.Sleep(time.Minute)
		wantSealed(a, b, true)
		w.do(func() { b.noVXLAN = false })
		time.Sleep(maxRecheckDelay + time.Minute)
		wantSealed(a, b, false)
		w.quiet(time.Hour)
	})
}

// Neither an outage nor a node that does not know the probes counts as a path that drops VXLAN.
func TestVXLANIsNotBlamed(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		a, b := w.add("198.51.100.11", ""), w.add("198.51.100.12", "")
		for outage := time.Second; outage < 8*time.Second; outage += 700 * time.Millisecond {
			w.talk(a, b, 3*time.Second)
			w.do(func() { b.offline = true })
			w.talk(a, b, outage)
			w.do(func() { b.offline = false })
			for range 60 {
				if w.talk(a, b, 50*time.Millisecond); a.told(b).noVXLAN || b.told(a).noVXLAN {
					t.Fatalf("the pair seals after an outage of %v", outage)
				}
			}
		}
		w.do(func() { b.noProbes, b.noVXLAN = true, true })
		a.PathsChanged()
		if w.talk(a, b, 10*time.Second); a.told(b).noVXLAN {
			t.Error("a node without probes is blamed")
		}
	})
}

// On a path that has carried VXLAN, some lost probes do not make plain networks encrypt.
func TestShortLossOfVXLAN(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		a, b := w.add("198.51.100.11", ""), w.add("198.51.100.12", "")
		for pause := 3 * time.Second; pause < 4*time.Second; pause += 100 * time.Millisecond {
			w.talk(a, b, pause)
			w.do(func() { b.noVXLAN = true })
			for range 24 {
				w.talk(a, b, 50*time.Millisecond)
				wantSealed(a, b, false)
			}
			w.do(func() { b.noVXLAN = false })
		}
	})
}
