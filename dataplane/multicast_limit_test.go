package dataplane

import (
	"slices"
	"testing"

	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestCopiesInLongTurnCostMore(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(func(s *directory.Snapshot) { s.Multicast = true })
		a := r.stack("a", "10.0.0.2", StackPortConfig{Multicast: true})
		r.stack("b", "10.0.0.3", StackPortConfig{Multicast: true})
		frames := slices.Repeat([][]byte{withMeta(build("udp 10.0.0.2:1 > 10.0.0.255:2"))}, 3*longTurn)
		for turn := range slices.Chunk(frames, longTurn) {
			(&StackPort{a}).Inject(turn)
		}
		equal(t, "drops in short turns", r.Stats().Total.Dropped(), 0)
		r.after(copyBurst)
		(&StackPort{a}).Inject(frames)
		equal(t, "a long turn has drops", r.Stats().Total.Drops["multicast_rate"] > 0, true)
		r.collect()
	})
}
