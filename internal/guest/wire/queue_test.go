package wire

import (
	"testing"
	"time"
)

// On a long path a delay has to last four round trips before a packet is dropped.
func TestLongPathDropsLater(t *testing.T) {
	const ms, size = time.Millisecond, 60000
	l := New(Config{})
	l.pings.add(l.now() - int64(200*ms))
	if _, err := l.readFrame(nil, [frameHeaderLen]byte{framePong}); err != nil {
		t.Fatal(err)
	}
	q := &l.queue.frames
	for range 4 {
		c, _ := q.Tail(size, 0)
		c.Frames = c.Frames[:size]
	}
	for _, after := range []time.Duration{0, 799 * ms, time.Second} {
		q.Release(q.Pop(time.Second + after))
		if dropped := q.ShouldDrop(size); dropped != (after == time.Second) {
			t.Errorf("after a delay that lasted %v: dropped %t", after, dropped)
		}
	}
}
