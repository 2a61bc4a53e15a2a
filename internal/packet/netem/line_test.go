package netem

import (
	"slices"
	"testing"
	"time"
)

// An arrival is a frame at the far end of a line.
type arrival struct {
	number int
	at     time.Duration
}

// shape sends numbered frames of 1250 bytes, one every gap, each followed by some small ones. It
// returns the numbered ones that arrive, and counts their verdicts.
func shape(how Config, seed uint64, frames int, gap time.Duration, small int) (got []arrival, stats [QueueFull + 1]int) {
	var line Line
	var queue Queue[int]
	line.Set(how, seed)
	start := time.Unix(1, 0)
	for i := range frames {
		now := start.Add(time.Duration(i) * gap)
		due, verdict := line.Send(1250, now)
		stats[verdict]++
		if verdict == Arrives {
			queue.Push(i, due)
		}
		for range small {
			line.Send(60, now)
		}
	}
	for due := queue.NextDue(); !due.IsZero(); due = queue.NextDue() {
		if _, _, early := queue.Pop(due.Add(-1)); early {
			panic("a frame left before its time")
		}
		number, _, _ := queue.Pop(due)
		got = append(got, arrival{number, due.Sub(start)})
	}
	return got, stats
}

func TestRateQueueDelay(t *testing.T) {
	const ms = time.Millisecond
	how := Config{Rate: 10e6, Queue: 20 * ms, Delay: 30 * ms} // a frame takes 1 ms
	got, stats := shape(how, 1, 100, 0, 0)
	if len(got) != 21 || stats[QueueFull] != 79 {
		t.Fatalf("of a burst of 100 frames %d arrived and %d were dropped, want 21 and 79", len(got), stats[QueueFull])
	}
	for i, a := range got {
		if want := (arrival{i, time.Duration(31+i) * ms}); a != want {
			t.Errorf("got %v, want %v", a, want)
		}
	}
	if got, _ = shape(how, 1, 2000, ms/2, 0); len(got) != 1020 {
		t.Errorf("at twice the rate for a second %d frames arrived, want 1000 and a queue of 20", len(got))
	}
	if got, _ = shape(how, 1, 1000, 2*ms, 0); len(got) != 1000 || got[999].at != (1998+31)*ms {
		t.Errorf("at half the rate %d of 1000 frames arrived, the last is %v", len(got), got[len(got)-1])
	}
}

func TestLoss(t *testing.T) {
	how := Config{Loss: 0.02}
	got, stats := shape(how, 1, 10_000, time.Millisecond, 0)
	if stats[Lost] < 150 || stats[Lost] > 250 || len(got)+stats[Lost] != 10_000 {
		t.Errorf("of 10,000 frames %d arrived and %d were lost, want about 200 lost", len(got), stats[Lost])
	}
	if again, _ := shape(how, 1, 10_000, time.Millisecond, 2); !slices.Equal(got, again) {
		t.Error("with the same seed, small frames changed which large ones are lost")
	}
	if other, _ := shape(how, 2, 10_000, time.Millisecond, 0); slices.Equal(got, other) {
		t.Error("another seed lost the same frames")
	}
}

func TestReorder(t *testing.T) {
	const ms = time.Millisecond
	for late, delay := range map[time.Duration]time.Duration{3 * ms: 13 * ms, 0: 0} {
		got, _ := shape(Config{Delay: 10 * ms, Reorder: 0.01, Late: late}, 1, 10_000, ms, 0)
		byDelay := make(map[time.Duration]int)
		for _, a := range got {
			byDelay[a.at-time.Duration(a.number)*ms]++
		}
		if n := byDelay[delay]; n < 70 || n > 130 || n+byDelay[10*ms] != 10_000 {
			t.Errorf("Late %v: frames by delay %v, want about 100 with %v and the others with 10ms", late, byDelay, delay)
		}
		if !slices.IsSortedFunc(got, func(a, b arrival) int { return int(a.at - b.at) }) {
			t.Errorf("Late %v: a frame waited for one that is due later", late)
		}
	}
}

func TestJitter(t *testing.T) {
	const ms = time.Millisecond
	how := Config{Delay: 10 * ms, Jitter: 4 * ms}
	got, _ := shape(how, 1, 1000, 20*ms, 0)
	delays := make([]time.Duration, len(got))
	for i, a := range got {
		delays[i] = (a.at - time.Duration(a.number)*20*ms).Round(ms)
	}
	slices.Sort(delays)
	if delays[0] != 6*ms || delays[500] != 10*ms || delays[999] != 14*ms {
		t.Errorf("delays from %v to %v with the median %v, want 6 to 14 ms", delays[0], delays[999], delays[500])
	}
	got, _ = shape(how, 1, 1000, ms/10, 0)
	if !slices.IsSortedFunc(got, func(a, b arrival) int { return a.number - b.number }) {
		t.Error("jitter has reordered frames")
	}
}

func TestTake(t *testing.T) {
	var queue Queue[int]
	for _, n := range []int{5, 2, 7, 4, 1, 6, 3} {
		queue.Push(n, time.Unix(int64(n), 0))
	}
	even := queue.Take(func(n int) bool { return n%2 == 0 })
	odd := queue.Take(func(int) bool { return true })
	if !slices.Equal(even, []int{2, 4, 6}) || !slices.Equal(odd, []int{1, 3, 5, 7}) {
		t.Errorf("took %v and then %v", even, odd)
	}
}
