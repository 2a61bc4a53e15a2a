package sidecar

import (
	"net"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

func TestUDPCheck(t *testing.T) {
	socket, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	now := time.Now()
	expect := func(what string, c *UDPCheck, healthy bool) {
		t.Helper()
		if err := c.Run(now); (err == nil) != healthy {
			t.Errorf("%s: %v, want healthy=%v", what, err, healthy)
		}
	}
	var udp, never UDPCheck
	both := UDPCheck{HasTCP: true}
	port := socket.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	udp.Add(port)
	both.Add(port)
	never.Add(port)
	expect("no port", new(UDPCheck), true)
	expect("bound", &udp, true)
	expect("bound, beside a TCP port", &both, true)
	socket.Close()
	expect("not bound yet", &never, false)
	now = now.Add(listeners.Patience)
	expect("never bound", &never, true)
	expect("closed", &udp, false)
	expect("closed, beside a TCP port", &both, true)
}
