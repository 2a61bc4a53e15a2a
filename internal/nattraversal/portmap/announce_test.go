package portmap

import (
	"net"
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

func TestAnnouncementIsHeard(t *testing.T) {
	r := newRouter(t, 90, "PCP")
	events, _ := start(t, r, func(k *keeper) { k.check = time.Hour })
	expect(t, events, "+198.51.100.7:4789 PCP")
	r.restart("198.51.100.8")
	conn, err := net.DialUDP("udp4", &net.UDPAddr{IP: r.addr.AsSlice()}, net.UDPAddrFromAddrPort(announcements))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.Write([]byte{0})
	expect(t, events, "+198.51.100.8:4789 PCP")
}
