package portmap

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// A router may restart just after an announcement. Its next one counts when the pause is over.
func TestAnnouncementsInARow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		router := path{gateway: netip.MustParseAddr("192.168.1.1")}
		announced := make(chan netip.Addr, 3)
		k := newKeeper(Config{})
		k.announced = announced
		for _, want := range []time.Duration{0, announcementPause} {
			announced <- router.gateway
			began := time.Now()
			if k.wait(t.Context(), router, k.now(), 3*announcementPause); time.Since(began) != want {
				t.Errorf("the router is asked after %v, want %v", time.Since(began), want)
			}
		}
	})
}
