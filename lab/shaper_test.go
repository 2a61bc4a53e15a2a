package lab

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"
)

// An arrival is a frame at the far end of a shaper.
type arrival struct {
	number int
	at     time.Duration
}

// shape sends numbered frames of 1250 bytes, one every gap, each followed by some small ones. It
// returns the numbered ones that arrive.
func shape(how Impairment, seed uint64, frames int, gap time.Duration, small int) (got []arrival, stats LinkStats) {
	var s shaper
	s.set(how, how.Up, seed)
	start := time.Unix(1, 0)
	for i := range frames {
		frame, now := make([]byte, 1250), start.Add(time.Duration(i)*gap)
		binary.BigEndian.PutUint32(frame, uint32(i))
		s.add(frame, now, &stats)
		for range small {
			s.add(frame[:60], now, &stats)
		}
	}
	for due := s.nextDue(); !due.IsZero(); due = s.nextDue() {
		if _, early := s.pop(due.Add(-1)); early {
			panic("a frame left before its time")
		}
		if f, _ := s.pop(due); len(f.data) == 1250 {
			got = append(got, arrival{int(binary.BigEndian.Uint32(f.data)), due.Sub(start)})
		}
	}
	return got, stats
}

func TestShaperRateQueueDelay(t *testing.T) {
	const ms = time.Millisecond
	how := Impairment{Up: 10e6, Queue: 20 * ms, Delay: 30 * ms} // a frame takes 1 ms
	got, stats := shape(how, 1, 100, 0, 0)
	if len(got) != 21 || stats.QueueFull != 79 {
		t.Fatalf("of a burst of 100 frames %d arrived and %d were dropped, want 21 and 79", len(got), stats.QueueFull)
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

func TestShaperLoss(t *testing.T) {
	how := Impairment{Loss: 0.02}
	got, stats := shape(how, 1, 10_000, time.Millisecond, 0)
	if stats.Lost < 150 || stats.Lost > 250 || len(got)+int(stats.Lost) != 10_000 {
		t.Errorf("of 10,000 frames %d arrived and %d were lost, want about 200 lost", len(got), stats.Lost)
	}
	if again, _ := shape(how, 1, 10_000, time.Millisecond, 2); !slices.Equal(got, again) {
		t.Error("with the same seed, small frames changed which large ones are lost")
	}
	if other, _ := shape(how, 2, 10_000, time.Millisecond, 0); slices.Equal(got, other) {
		t.Error("another seed lost the same frames")
	}
}

func TestShaperReorder(t *testing.T) {
	const ms = time.Millisecond
	for late, delay := range map[time.Duration]time.Duration{3 * ms: 13 * ms, 0: 0} {
		got, _ := shape(Impairment{Delay: 10 * ms, Reorder: 0.01, Late: late}, 1, 10_000, ms, 0)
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
