package lab

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// maxDelayed is how many frames an impaired link holds in each direction; it drops
	// further ones, as a router with a full queue does.
	maxDelayed = 1 << 15
	// largeFrame is the size in bytes from which a frame is taken for one of a bulk transfer.
	largeFrame = 1000
)

// A delayedFrame is a frame on its way through a link.
type delayedFrame struct {
	data []byte
	due  time.Time
}

// A shaper decides which frames of one direction of a link arrive, and when. It reads no clock.
type shaper struct {
	how  Impairment
	rate float64 // bits per second; 0: unlimited
	// Small and large frames have their own random numbers, so that acknowledgements and requests do
	// not shift the losses of a transfer.
	small, large *rand.Rand

	busyUntil time.Time      // when the last queued frame has been transmitted
	frames    []delayedFrame // by due time
}

func (s *shaper) set(how Impairment, rate float64, seed uint64) {
	s.how, s.rate = how, rate
	s.small, s.large = rand.New(rand.NewPCG(seed, 0)), rand.New(rand.NewPCG(seed, 1))
}

// add copies a frame into the link, or counts its drop in stats.
func (s *shaper) add(frame []byte, arrived time.Time, stats *LinkStats) {
	wait := max(s.busyUntil.Sub(arrived), 0)
	tooLate := s.how.Queue > 0 && wait > s.how.Queue
	if tooLate || len(s.frames) == maxDelayed {
		stats.QueueFull++
		return
	}
	random := s.small
	if len(frame) >= largeFrame {
		random = s.large
	}
	lost, reordered := random.Float64() < s.how.Loss, random.Float64() < s.how.Reorder
	if lost {
		stats.Lost++
		return
	}
	s.busyUntil = arrived.Add(wait + s.transmissionTime(len(frame)))
	s.insert(delayedFrame{bytes.Clone(frame), s.busyUntil.Add(s.delay(reordered))})
}

func (s *shaper) transmissionTime(size int) time.Duration {
	if s.rate == 0 {
		return 0
	}
	return time.Duration(float64(8*size) / s.rate * float64(time.Second))
}

func (s *shaper) delay(reordered bool) time.Duration {
	switch {
	case !reordered:
		return s.how.Delay
	case s.how.Late > 0:
		return s.how.Delay + s.how.Late
	}
	return 0
}

// insert puts a frame behind all that are not due later.
func (s *shaper) insert(f delayedFrame) {
	at := len(s.frames)
	for at > 0 && s.frames[at-1].due.After(f.due) {
		at--
	}
	s.frames = slices.Insert(s.frames, at, f)
}

// pop removes and returns the first frame, if it is due.
func (s *shaper) pop(now time.Time) (f delayedFrame, ok bool) {
	if len(s.frames) == 0 || s.frames[0].due.After(now) {
		return f, false
	}
	f = s.frames[0]
	s.frames[0] = delayedFrame{}
	s.frames = s.frames[1:]
	return f, true
}

// nextDue returns when the first frame is due, or the zero time if the link is empty.
func (s *shaper) nextDue() time.Time {
	if len(s.frames) == 0 {
		return time.Time{}
	}
	return s.frames[0].due
}
