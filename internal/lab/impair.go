package lab

import (
	"bytes"
	"fmt"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/packet/netem"
)

// Impairment has the properties of a link. All but the rates apply to each direction. The zero
// value is a perfect link.
type Impairment struct {
	Loss    float64       // share of packets that are lost, 0 to 1
	Delay   time.Duration // of each packet
	Reorder float64       // share of packets that are reordered, 0 to 1
	// Late is the extra delay of a reordered packet. With 0 such a packet has no delay at all, and
	// overtakes the others.
	Late time.Duration
	// Spare is a size in bytes. Loss drops only larger frames, because TCP does not resend a lost reset.
	// Use it without rates: a frame that was spared passes their queue.
	Spare int

	// Up and Down are the rates from the first end to the second and back, in bits of Ethernet
	// frames per second; 0: unlimited.
	Up, Down float64
	// Queue is the length of the drop-tail queue in front of a limited rate: a packet that would wait
	// longer is dropped. 0: unlimited.
	Queue time.Duration
}

func (i Impairment) String() string {
	text := fmt.Sprintf("%.4g %% lost, %v delay, %.4g %% reordered", 100*i.Loss, i.Delay, 100*i.Reorder)
	if i.Reorder > 0 && i.Late > 0 {
		text += fmt.Sprintf(" (%v late)", i.Late)
	}
	if i.Up > 0 || i.Down > 0 {
		text = fmt.Sprintf("%g Mbit/s down, %g up, %v queue, %s", i.Down/1e6, i.Up/1e6, i.Queue, text)
	}
	return text
}

// LinkStats counts the frames of one direction of an [ImpairedLink]. Each frame is in one of the first
// four fields, or still on its way.
type LinkStats struct {
	Delivered uint64
	Lost      uint64 // by Impairment.Loss
	QueueFull uint64 // by Impairment.Queue, or because the link holds too many frames
	Overrun   uint64 // dropped because this process was too slow

	Bytes   uint64 // of the delivered frames
	Overdue uint64 // delivered frames that this process sent more than 10 ms after their time
}

// An ImpairedLink is a link that this process carries. Its methods are safe for concurrent use.
type ImpairedLink struct{ up, down *direction }

// ImpairedVeth links two hosts as [Lab.Veth] does, by way of this process, which limits the rate and
// loses, delays and reorders packets. It needs no netem in the kernel. Both ends send single
// segments (see [Host.LikeCard]), so that a loss hits one packet. The link carries as much
// as this process can copy, about a gigabit a second, and its delays are exact to a millisecond.
func (l *Lab) ImpairedVeth(mtu int, a, b End, how Impairment) *ImpairedLink {
	l.tb.Helper()
	middle := l.Host(fmt.Sprintf("between %s of %s and %s", a.Name, a.Host.name, b.Host.name))
	var ports [2]*ringPort
	for i, end := range []End{a, b} {
		inner := fmt.Sprintf("port%d", i)
		l.Veth(mtu, end, End{Host: middle, Name: inner})
		end.Host.LikeCard(end.Name)
		end.Host.SetOffload(end.Name, "tx", false) // checksums must be complete here
		ports[i] = middle.ringPort(inner, mtu)
	}
	link := &ImpairedLink{up: &direction{from: ports[0], to: ports[1]}, down: &direction{from: ports[1], to: ports[0]}}
	link.Set(how, uint64(time.Now().UnixNano()))
	var carrying sync.WaitGroup
	carrying.Go(link.up.carry)
	carrying.Go(link.down.carry)
	l.tb.Cleanup(func() {
		ports[0].close()
		ports[1].close()
		carrying.Wait()
	})
	return link
}

// Set changes the link's properties for the frames that follow. The seed selects which frames are
// lost and reordered: with the same seed, two links treat their n-th large frames alike.
func (l *ImpairedLink) Set(how Impairment, seed uint64) {
	l.up.set(how, how.Up, 2*seed)
	l.down.set(how, how.Down, 2*seed+1)
}

// Stats returns the counters from the first end to the second, and back.
func (l *ImpairedLink) Stats() (up, down LinkStats) { return l.up.counters(), l.down.counters() }

const (
	// overdueAfter is the delay from which a frame counts in LinkStats.Overdue.
	overdueAfter = 10 * time.Millisecond
	// maxDelayed is how many frames an impaired link holds in each direction; it drops
	// further ones, as a router with a full queue does.
	maxDelayed = 1 << 15
)

// A direction carries frames from one port to the other.
type direction struct {
	from, to *ringPort

	mu     sync.Mutex
	how    Impairment
	line   netem.Line
	frames netem.Queue[[]byte]
	stats  LinkStats
}

func (d *direction) set(how Impairment, rate float64, seed uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.how = how
	d.line.Set(netem.Config{Loss: how.Loss, Delay: how.Delay, Reorder: how.Reorder, Late: how.Late, Rate: rate, Queue: how.Queue}, seed)
}

func (d *direction) counters() LinkStats {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stats.Overrun += d.from.takeDrops()
	return d.stats
}

// carry copies frames until the port is closed.
func (d *direction) carry() {
	for next := (time.Time{}); d.from.wait(next) == nil; {
		next = d.step()
	}
}

// step takes the frames that have arrived and sends those that are due. It returns when the next one
// is due, or the zero time.
func (d *direction) step() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.from.receive(func(frame []byte, arrived time.Time) { d.addLocked(frame, arrived) })
	now := time.Now()
	for frame, due, ok := d.frames.Pop(now); ok; frame, due, ok = d.frames.Pop(now) {
		if d.to.send(frame) != nil {
			d.stats.Overrun++
			continue
		}
		d.stats.Delivered++
		d.stats.Bytes += uint64(len(frame))
		if now.Sub(due) > overdueAfter {
			d.stats.Overdue++
		}
	}
	return d.frames.NextDue()
}

// addLocked copies a frame into the link, or counts its drop.
func (d *direction) addLocked(frame []byte, arrived time.Time) {
	if d.frames.Len() == maxDelayed {
		d.stats.QueueFull++
		return
	}
	due, verdict := d.line.Send(len(frame), arrived)
	if verdict == netem.Lost && len(frame) <= d.how.Spare {
		due, verdict = arrived.Add(d.how.Delay), netem.Arrives
	}
	switch verdict {
	case netem.Arrives:
		d.frames.Push(bytes.Clone(frame), due)
	case netem.Lost:
		d.stats.Lost++
	case netem.QueueFull:
		d.stats.QueueFull++
	}
}
