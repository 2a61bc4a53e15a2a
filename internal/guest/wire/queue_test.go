package wire

import (
	"slices"
	"testing"
	"time"
)

func TestCoDel(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		waited func(now time.Duration) time.Duration
		want   []time.Duration
	}{
		"short delay":    {func(time.Duration) time.Duration { return 4 * ms }, nil},
		"bursts":         {func(now time.Duration) time.Duration { return now % (90 * ms) }, nil},
		"standing queue": {func(time.Duration) time.Duration { return 6 * ms }, []time.Duration{100 * ms, 200 * ms, 271 * ms, 329 * ms, 379 * ms}},
		"it drains once": {func(now time.Duration) time.Duration { return (now - 220*ms).Abs() * 10 }, []time.Duration{100 * ms, 200 * ms, 321 * ms}},
	} {
		var state codel
		var drops []time.Duration
		for now := time.Duration(0); now < 400*ms; now += ms {
			if state.shouldDrop(c.waited(now), now) {
				drops = append(drops, now)
			}
		}
		if !slices.Equal(drops, c.want) {
			t.Errorf("%s: drops at %v, want %v", name, drops, c.want)
		}
	}
}

// A queue that never fills still loses one bulk packet when its delay lasts.
func TestStandingQueueDropsOneBulkPacket(t *testing.T) {
	_, manager := newPair(t, nil)
	q := &manager.queue
	q.writing = true // this test takes the writer's place
	bulk, small := tcpFrame(make([]byte, 3*1350), 1350), tcpFrame(make([]byte, 100), 1350)
	queued := func(after time.Duration, frames ...[]byte) int {
		manager.Send(frames)
		c, _ := q.next(time.Duration(manager.now()) + after)
		return c.packets
	}
	if got := queued(codelTarget, bulk) + queued(codelTarget+codelInterval, bulk); got != 6 {
		t.Fatalf("%d of 6 packets were queued before a delay was known", got)
	}
	if got := queued(0, small, small); got != 2 {
		t.Errorf("%d of 2 small packets were queued", got)
	}
	got, drops := queued(0, bulk, bulk), manager.counters.Stats().Drops
	if got != 5 || drops["guest_queue_full"] != 1 {
		t.Errorf("%d of 6 bulk packets were queued, with the drops %v; want one drop", got, drops)
	}
}
