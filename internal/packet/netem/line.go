// Package netem emulates one direction of a slow, narrow or lossy line, as Linux's netem does. A [Line] decides
// which packets arrive and when, and a [Queue] holds them until then. Neither reads a clock, and neither is safe for
// concurrent use.
package netem

import (
	"math/rand/v2"
	"time"
)

// largePacket is the size, in bytes, from which a packet counts as part of a bulk transfer.
const largePacket = 1000

// Config has the properties of a line. The zero value is a line without loss, delay or rate limit.
type Config struct {
	Loss  float64 // share of packets that are lost, 0 to 1
	Delay time.Duration
	// Jitter varies the delay uniformly by up to this time, either way. It does not reorder packets.
	Jitter time.Duration

	Reorder float64 // share of packets that are reordered, 0 to 1
	// Late is the extra delay of a reordered packet. With 0 such a packet has no delay at all.
	Late time.Duration

	Rate float64 // bits per second; 0: unlimited
	// Queue is the longest wait in the drop-tail queue in front of a limited rate. 0: unlimited.
	Queue time.Duration
}

// A Verdict says whether a packet arrives.
type Verdict uint8

// The verdicts.
const (
	Arrives   Verdict = iota
	Lost              // by Config.Loss
	QueueFull         // by Config.Queue
)

// A Line decides the fate of packets. Call Set first.
type Line struct {
	cfg Config
	// Small and large packets have their own random numbers, so that acknowledgements and requests do
	// not shift the losses of a transfer.
	small, large *rand.Rand

	busyUntil time.Time // when the last packet has been transmitted
	lastDue   time.Time // of the last packet with jitter
}

// Set changes the line for the packets that follow. Two lines with the same seed treat their n-th large packet in the same
// way, and likewise their n-th small packet.
func (l *Line) Set(cfg Config, seed uint64) {
	l.cfg = cfg
	l.small, l.large = rand.New(rand.NewPCG(seed, 0)), rand.New(rand.NewPCG(seed, 1))
}

// Send returns whether a packet of size bytes arrives, and when.
func (l *Line) Send(size int, now time.Time) (due time.Time, v Verdict) {
	wait := max(l.busyUntil.Sub(now), 0)
	if l.cfg.Queue > 0 && wait > l.cfg.Queue {
		return due, QueueFull
	}
	random := l.small
	if size >= largePacket {
		random = l.large
	}
	lost, reordered := random.Float64() < l.cfg.Loss, random.Float64() < l.cfg.Reorder
	if lost {
		return due, Lost
	}
	l.busyUntil = now.Add(wait + l.cfg.TransmissionTime(size))
	switch {
	case reordered && l.cfg.Late == 0:
		return l.busyUntil, Arrives
	case reordered:
		return l.busyUntil.Add(l.cfg.Delay + l.cfg.Late), Arrives
	case l.cfg.Jitter == 0:
		return l.busyUntil.Add(l.cfg.Delay), Arrives
	}
	jitter := time.Duration((2*random.Float64() - 1) * float64(l.cfg.Jitter))
	if due = l.busyUntil.Add(max(l.cfg.Delay+jitter, 0)); due.After(l.lastDue) {
		l.lastDue = due
	}
	return l.lastDue, Arrives
}

// TransmissionTime returns how long it takes to send size bytes at the line's rate.
func (c *Config) TransmissionTime(size int) time.Duration {
	if c.Rate == 0 {
		return 0
	}
	return time.Duration(float64(8*size) / c.Rate * float64(time.Second))
}
