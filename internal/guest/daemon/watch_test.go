package daemon

import (
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/internal/guest"
)

// A machine is a guest's client, and its route to the manager.
type machine struct {
	mu      sync.Mutex
	source  netip.Addr
	sleep   time.Duration // delays the watcher once
	changes int
}

func (m *machine) Status() guest.Status {
	m.mu.Lock()
	sleep := m.sleep
	m.sleep = 0
	m.mu.Unlock()
	time.Sleep(sleep)
	return guest.Status{Manager: "192.0.2.1:2377"}
}

func (m *machine) NetworkChanged() { m.locked(func() { m.changes++ }) }

func (m *machine) locked(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

func TestWatchMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &machine{source: netip.MustParseAddr("192.168.1.2")}
		go watchMachine(t.Context(), m, func(netip.AddrPort) (source netip.Addr) {
			m.locked(func() { source = m.source })
			return source
		})
		for _, step := range []struct {
			name    string
			do      func()
			changes int
		}{
			{"nothing", func() {}, 0},
			{"a busy CPU", func() { m.sleep = minSleep }, 0},
			{"sleep", func() { m.sleep = 20 * time.Second }, 1},
			{"another Wi-Fi", func() { m.source = netip.MustParseAddr("192.168.8.20") }, 1},
			{"no route", func() { m.source = netip.Addr{} }, 1},
		} {
			m.locked(step.do)
			time.Sleep(time.Minute)
			m.locked(func() {
				if m.changes != step.changes {
					t.Errorf("after %s the client checks its connection %d times, want %d", step.name, m.changes, step.changes)
				}
				m.changes = 0
			})
		}
	})
}

func TestRouteSource(t *testing.T) {
	if got := routeSource(netip.MustParseAddrPort("127.0.0.1:2377")); !got.IsLoopback() {
		t.Errorf("the source towards loopback is %s", got)
	}
}
