package dataplane_test

import (
	"errors"
	"net"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A service's only task is on a silent node, so its VIP has no route. A client that sends gets a reset, and an idle
// one goes on when the node is back.
func TestVIPLostBackend(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, proxied := range map[string]bool{"direct": false, "proxied": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newVIPWorld(t, false)
			client, server := w.guest(0, 20), w.guest(1, 11)
			server.listen(80)
			server.serves()
			if proxied {
				server.change(func(ep *directory.Endpoint) { ep.Way = directory.Proxied })
			}
			idle, sending := client.mustDial("tcp", 0, at(webVIP, 80)), client.mustDial("tcp", 0, at(webVIP, 80))
			for _, c := range []net.Conn{idle, sending} {
				greeted(t, c)
			}
			all := w.snap.Endpoints
			w.publish(func(s *directory.Snapshot) {
				s.Lost, s.Endpoints = s.Lost.With(server.a, all.At(server.a).ID), all.Without(server.a)
			})
			var err error
			for err == nil { // a worker may finish its turn with the old routes
				if _, err = sending.Write([]byte("?")); err == nil {
					_, err = sending.Read(make([]byte, 1))
				}
			}
			if !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the connection that sends: %v, want ECONNRESET", err)
			}
			w.publish(func(s *directory.Snapshot) { s.Endpoints = all })
			echoes(t, idle, "after the outage")
		})
	}
}
