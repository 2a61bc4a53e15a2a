package netdb

import (
	"maps"
	"testing"
)

func FuzzParseDigests(f *testing.F) {
	many := &digests{membership: 1, networks: make(map[uint64]uint64)}
	for tag := range uint64(100) {
		many.networks[tag] = tag
	}
	if d := parseDigests(many.marshal()); d == nil || len(d.networks) != maxAckNetworks {
		f.Errorf("digests of 100 networks arrive as %v, want %d of them", d, maxAckNetworks)
	}
	f.Add(many.marshal())
	f.Add(many.marshal()[:20])
	f.Add([]byte{digestVersion + 1, 0, 0, 0, 0, 0, 0, 0, 0})
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		d := parseDigests(b)
		if d == nil {
			return
		}
		again := parseDigests(d.marshal())
		if again == nil || again.membership != d.membership || !maps.Equal(again.networks, d.networks) {
			t.Errorf("%v is %v after encoding", d, again)
		}
	})
}
