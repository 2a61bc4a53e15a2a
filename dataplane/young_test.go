package dataplane

import (
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestFirstMulticastWaitsForNodes(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const text = "udp 10.0.0.2:1 > 224.0.0.251:5353"
		r.change(func(s *directory.Snapshot) { s.Multicast, s.YoungUntil = true, time.Now().Add(time.Hour) })
		a := r.port("a", "10.0.0.2", PortConfig{})
		r.port("b", "10.0.0.3", PortConfig{})
		r.send(a, text)
		r.after(claimTimeout).expect()
		r.after(arpInterval).expect("b: " + text)
		r.send(a, text)
		r.change(func(s *directory.Snapshot) {
			s.Identities = map[string]directory.Identity{"n2": {NodeID: "n2", Name: "ovnd2", VTEP: n2, Features: directory.FeatureMulticast}}
		})
		r.expect("b: "+text, "n2: "+text)
	})
}

// A worker may hold a packet by a table that was replaced meanwhile. The packet must not wait for another change.
func TestEndpointComesDuringTurn(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const text = "udp 10.0.0.2:1 > 10.0.0.21:2"
		r.change(func(s *directory.Snapshot) { s.YoungUntil = time.Now().Add(time.Hour) })
		old := r.entryOf(r.port("a", "10.0.0.2", PortConfig{}))
		r.announce("10.0.0.21", directory.Endpoint{})
		r.workers[0].forward(old, withMeta(build(text)), ether.Addrs{})
		r.expect("n2: " + text)
	})
}
