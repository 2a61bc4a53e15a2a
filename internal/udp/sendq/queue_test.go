package sendq

import (
	"errors"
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

// add queues a packet that fills a chunk.
func add(q *Queue, now time.Duration) error {
	c, err := q.Tail(ChunkLen, now)
	if err == nil {
		c.Frames = c.Frames[:ChunkLen]
		c.Packets++
	}
	return err
}

// standing returns a queue whose delay has lasted for an interval, and in which one chunk waits.
func standing(t *testing.T) *Queue {
	t.Helper()
	q := new(Queue)
	if err := errors.Join(add(q, 0), add(q, 0), add(q, 0)); err != nil {
		t.Fatal(err)
	}
	q.Release(q.Pop(codelTarget))
	if q.ShouldDrop(minBulkPacket) {
		t.Fatal("a drop before the delay has lasted")
	}
	q.Release(q.Pop(codelTarget + codelInterval))
	return q
}

// A queue that never fills still loses one bulk packet when its delay lasts.
func TestStandingQueueDropsOneBulkPacket(t *testing.T) {
	q := standing(t)
	got := []bool{q.ShouldDrop(minBulkPacket - 1), q.ShouldDrop(minBulkPacket), q.ShouldDrop(minBulkPacket)}
	if !slices.Equal(got, []bool{false, true, false}) {
		t.Errorf("drops of a small and two bulk packets: %v", got)
	}
}

func TestDrainedQueueDropsNothing(t *testing.T) {
	q := standing(t)
	q.Release(q.Pop(2 * codelInterval))
	if q.ShouldDrop(minBulkPacket) {
		t.Error("an empty queue drops a packet")
	}
}

// A sender that ignores drops keeps a line of 4 Mbit/s busy, and its packets stay fresh.
func TestOverloadKeepsDelayShort(t *testing.T) {
	const perByte = 2 * time.Microsecond
	for _, size := range []int{100, 1250} {
		for _, overload := range []float64{1.1, 2, 10} {
			var q Queue
			var free, busy, worst time.Duration // of the line
			var offered, accounted int
			const end = 30 * time.Second
			for now := time.Duration(0); now < end; now += time.Duration(float64(size) * float64(perByte) / overload) {
				offered++
				if q.ShouldDrop(size) {
					accounted++
				} else if c, err := q.Tail(size, now); err != nil {
					accounted++
				} else {
					c.Frames = c.Frames[:len(c.Frames)+size]
					c.Packets++
				}
				if now < free || q.Empty() {
					continue
				}
				accounted += q.Expire(now)
				c := q.Pop(now)
				took := time.Duration(len(c.Frames)) * perByte
				free = max(free, c.queued) + took
				busy, worst = busy+took, max(worst, free-c.queued)
				accounted += c.Packets
				q.Release(c)
			}
			if accounted += q.Discard(); worst > 700*time.Millisecond || busy < end*99/100 || accounted != offered {
				t.Errorf("%d bytes, %g times the rate: delay %v, line busy for %v, %d of %d packets counted",
					size, overload, worst, busy, accounted, offered)
			}
		}
	}
}

func TestLimits(t *testing.T) {
	const chunks = maxChunks + 2
	budget := NewBudget(chunks * ChunkLen)
	queues := []Queue{{Budget: budget}, {Budget: budget}, {Budget: budget}}
	for i, want := range []error{ErrFull, ErrBudget, ErrBudget} {
		var err error
		for err == nil {
			err = add(&queues[i], 0)
		}
		if !errors.Is(err, want) {
			t.Errorf("queue %d: %v, want %v", i, err, want)
		}
	}
	for i, want := range []int{maxChunks, 2, 1} { // a queue's first chunk is always granted
		if got := queues[i].Discard(); got != want {
			t.Errorf("queue %d had %d packets, want %d", i, got, want)
		}
	}
	if free := budget.chunks.Load(); free != chunks {
		t.Errorf("%d of %d chunks are free at the end", free, chunks)
	}
}
