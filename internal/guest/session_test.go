//go:build linux

package guest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
)

// inVirtualTime runs a test with "a", the only manager of a new swarm, and the configuration of a guest.
func inVirtualTime(t *testing.T, test func(*testing.T, *guesttest.Manager, guest.Config)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := guesttest.NewSwarm(t).OfflineManager("a")
		test(t, m, guest.Config{Token: m.Invite(types.InviteRequest{}), Dial: m.Swarm.Dial})
	})
}

func wantConnections(t *testing.T, m *guesttest.Manager, want uint64) {
	t.Helper()
	if got := m.Counters(); got.Joins != want || len(got.Refused) > 0 {
		t.Errorf("the manager has accepted %d connections and refused %v, want %d and none", got.Joins, got.Refused, want)
	}
}

// In virtual time a pong arrives at the instant of its ping, as it does by Windows' clock in a LAN.
func TestCoarseClock(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager, cfg guest.Config) {
		guesttest.Join(t, cfg)
		time.Sleep(5 * time.Minute)
		wantConnections(t, m, 1)
	})
}
