package fault

import (
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/packet/netem"
)

// ErrNoEffect means that a request asks for nothing.
var ErrNoEffect = errors.New("the fault has no effect: ask for a cut, a reset, or for delay, jitter, loss or rate")

const (
	// MinRate is the lowest rate, in bits per second.
	MinRate  = 1000
	maxDelay = 10 * time.Minute // and jitter
	// The queue in front of a limited rate holds the packets of minQueue, and at least minQueueBytes, which is TCP's initial
	// window. It also holds the packets of one round trip, or a single flow could not fill the line.
	minQueue      = 100 * time.Millisecond
	minQueueBytes = 16 << 10
	// maxLines limits the pairs of tasks whose state a fault keeps. Beyond this limit the state of all lines is reset.
	maxLines = 1 << 16
)

// A Fault is a valid [netem.Fault], with the state of its lines. It is safe for concurrent use.
type Fault struct {
	netem.Fault
	Ends   [2]End // From and To
	shaper netem.Config

	packets, dropped, overflowed atomic.Uint64 // see Counts

	mu    sync.Mutex
	lines map[pair]*netem.Line
}

// A pair is one direction between two tasks, by their names without IDs.
type pair struct{ from, to string }

// New checks a fault. The error names the invalid field and its allowed values.
func New(spec netem.Fault) (*Fault, error) {
	from, fromErr := ParseEnd(spec.From)
	to, toErr := ParseEnd(spec.To)
	if err := errors.Join(fromErr, toErr, checkEffects(spec.FaultRequest)); err != nil {
		return nil, err
	}
	if from.HasHost() {
		return nil, fmt.Errorf("invalid end %q: an address outside has to be the second end", spec.From)
	}
	from.setStacks(spec.FromStack)
	to.setStacks(spec.ToStack)
	to.setHosts(spec.Outside)
	cfg := netem.Config{Loss: spec.Loss, Delay: spec.Delay, Jitter: spec.Jitter, Rate: float64(spec.Rate)}
	cfg.Queue = max(minQueue, cfg.TransmissionTime(minQueueBytes), 2*spec.Delay)
	if spec.Cut {
		cfg.Loss = 1
	}
	return &Fault{Fault: spec, Ends: [2]End{from, to}, shaper: cfg, lines: make(map[pair]*netem.Line)}, nil
}

// setStacks reads [netem.Fault.FromStack].
func (e End) setStacks(list string) {
	for i, stack := range strings.SplitN(list, ",", len(e)) {
		e[i].Stack = stack
	}
}

// setHosts marks the names that are hosts outside. outside may be nil.
func (e End) setHosts(outside *netem.FaultOutside) {
	if outside == nil {
		return
	}
	for i := range e {
		addrs, isHost := outside.Hosts[e[i].Pattern]
		e[i].IsHost = e[i].IsHost || isHost
		for _, addr := range addrs {
			e[i].Prefixes = append(e[i].Prefixes, netip.PrefixFrom(addr, addr.BitLen()))
		}
	}
}

// Counts returns what the fault has done on this node.
func (f *Fault) Counts() netem.FaultCounts {
	return netem.FaultCounts{Packets: f.packets.Load(), Dropped: f.dropped.Load(), Overflowed: f.overflowed.Load()}
}

// Overflow counts packets that the fault should have delayed, but had no room for.
func (f *Fault) Overflow(packets int) {
	f.dropped.Add(uint64(packets))
	f.overflowed.Add(uint64(packets))
}

func checkEffects(f netem.FaultRequest) error {
	impairs := f.Delay != 0 || f.Jitter != 0 || f.Loss != 0 || f.Rate != 0
	validLoss := f.Loss >= 0 && f.Loss <= 1 // false for NaN
	switch {
	case f.Delay < 0, f.Delay > maxDelay:
		return fmt.Errorf("invalid delay %v: want 0 to %v", f.Delay, maxDelay)
	case f.Jitter < 0, f.Jitter > maxDelay:
		return fmt.Errorf("invalid jitter %v: want 0 to %v", f.Jitter, maxDelay)
	case !validLoss:
		return fmt.Errorf("invalid loss %.6g%%: want 0%% to 100%%", 100*f.Loss)
	case f.Rate != 0 && f.Rate < MinRate:
		return fmt.Errorf("invalid rate %dbit: want 1kbit or more", f.Rate)
	case f.Cut && impairs:
		return errors.New("a cut cannot be combined with delay, jitter, loss or rate")
	case f.Reset && (f.Cut || impairs):
		return errors.New("a reset cannot be combined with a cut, delay, jitter, loss or rate")
	case f.Reset && f.OneWay:
		return errors.New("a reset ends both directions of a connection, so it cannot be one-way: limit it by the server's port instead, such as db:5432")
	case !f.Cut && !f.Reset && !impairs:
		return ErrNoEffect
	}
	return nil
}

// lineLocked returns the line of a pair. Its random numbers depend on the seed and the names, and not on other pairs.
func (f *Fault) lineLocked(p pair) *netem.Line {
	if line := f.lines[p]; line != nil {
		return line
	}
	if len(f.lines) == maxLines {
		clear(f.lines)
	}
	seed := fnv.New64a()
	if f.Seed != nil {
		fmt.Fprintln(seed, *f.Seed)
	}
	fmt.Fprintln(seed, p.from, p.to)
	line := new(netem.Line)
	line.Set(f.shaper, seed.Sum64())
	f.lines[p] = line
	return line
}

// A Fate is what faults do to one wire packet.
type Fate struct {
	Size    int // bytes; the caller sets it
	Verdict netem.Verdict
	Wait    time.Duration // how long the packet is delayed
}

// apply adds the fault to the fates of a super-packet's segments, and returns the longest wait that it has added.
func (f *Fault) apply(p pair, segments []Fate, now time.Time) (longest time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.packets.Add(uint64(len(segments)))
	line := f.lineLocked(p)
	bySegment := f.shaper.Loss > 0 || f.shaper.Rate > 0 // a delay is the same for all
	var due time.Time
	for i := range segments {
		s := &segments[i]
		if s.Verdict != netem.Arrives {
			continue
		}
		if bySegment || due.IsZero() {
			due, s.Verdict = line.Send(s.Size, now)
		}
		if s.Verdict == netem.Arrives {
			longest = due.Sub(now)
			s.Wait += longest
		} else {
			f.dropped.Add(1)
		}
	}
	return longest
}
