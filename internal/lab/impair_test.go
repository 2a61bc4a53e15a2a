package lab_test

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
)

func TestImpairedVeth(t *testing.T) {
	for _, c := range []struct {
		name    string
		how     lab.Impairment
		answers bool
		atLeast time.Duration
	}{
		{"delayed", lab.Impairment{Delay: 30 * time.Millisecond}, true, 60 * time.Millisecond},
		{"half lost", lab.Impairment{Loss: 0.5}, true, 0},
		{"all lost", lab.Impairment{Loss: 1}, false, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := lab.New(t)
			a, b := l.Host("a"), l.Host("b")
			l.ImpairedVeth(1500,
				lab.End{Host: a, Name: "eth0", Addrs: []string{"192.0.2.1/24"}},
				lab.End{Host: b, Name: "eth0", Addrs: []string{"192.0.2.2/24"}}, c.how)
			patience := time.Minute
			if !c.answers {
				patience = 300 * time.Millisecond
			}
			began := time.Now()
			err := a.Ping(within(t, patience), v4b, lab.Ping{Size: 1500, DF: true})
			if took := time.Since(began); (err == nil) != c.answers || took < c.atLeast {
				t.Errorf("%v: ping took %v, error %v", c.how, took, err)
			}
		})
	}
}

// A burst passes a real link in each direction. A busy machine can only slow it, so the test checks
// counts and lower bounds; the tests of the shaper have the exact times.
func TestImpairedVethBurst(t *testing.T) {
	const frames, size = 60, 1250 // even a small capture buffer holds them
	how := lab.Impairment{Up: 10e6, Down: 5e6, Delay: 20 * time.Millisecond, Loss: 0.2, Reorder: 0.2, Late: 50 * time.Millisecond}
	l := lab.New(t)
	a, b := l.Host("a"), l.Host("b")
	for _, h := range []*lab.Host{a, b} {
		h.Sysctl("net.ipv6.conf.default.disable_ipv6", "1") // no other frames
	}
	link := l.ImpairedVeth(1500, lab.End{Host: a, Name: "eth0"}, lab.End{Host: b, Name: "eth0"}, how)
	hosts := []*lab.Host{a, b}
	for i, rate := range []float64{how.Up, how.Down} {
		link.Set(how, 1)
		began := time.Now()
		got := burst(t, link, hosts[i], hosts[1-i], frames, size)
		took, least := time.Since(began), how.Delay+time.Duration(float64(len(got)*size*8)/rate*1e9)
		if len(got) < frames*6/10 || len(got) > frames*19/20 || took < least || slices.IsSorted(got) {
			t.Errorf("at %g bit/s: %d of %d frames arrived in %v, want about 80 %%, reordered, in at least %v: %v", rate, len(got), frames, took, least, got)
		}
	}
	link.Set(lab.Impairment{Up: 1e5, Queue: 150 * time.Millisecond}, 1) // a frame takes 100 ms
	if got := burst(t, link, a, b, frames, size); len(got) < 2 || len(got) > frames/2 {
		t.Errorf("a queue for two frames passed %v", got)
	}
}

// burst sends numbered frames, and returns the numbers that arrive once the link has accounted for all.
func burst(t *testing.T, link *lab.ImpairedLink, sender, receiver *lab.Host, frames, size int) (got []uint32) {
	t.Helper()
	count := func() (all, delivered int) {
		up, down := link.Stats()
		delivered = int(up.Delivered + down.Delivered)
		return delivered + int(up.Lost+up.QueueFull+down.Lost+down.QueueFull), delivered
	}
	from, to := sender.Wire("eth0"), receiver.Wire("eth0")
	allBefore, deliveredBefore := count()
	frame := make([]byte, size)
	binary.BigEndian.PutUint16(frame[12:], 0x88b5) // EtherType for experiments
	for i := range frames {
		binary.BigEndian.PutUint32(frame[14:], uint32(i))
		if err := from.Send(frame); err != nil {
			t.Fatal(err)
		}
	}
	for ctx := within(t, time.Minute); ctx.Err() == nil; {
		all, delivered := count()
		switch {
		case len(got) < delivered-deliveredBefore:
			if f, err := to.Find(ctx, func(f lab.Frame) bool { return !f.Outgoing && len(f.Data) == size }); err == nil {
				got = append(got, binary.BigEndian.Uint32(f.Data[14:]))
			}
		case all-allBefore == frames:
			return got
		default:
			time.Sleep(time.Millisecond)
		}
	}
	up, down := link.Stats()
	t.Fatalf("%d of %d frames arrived; the link counts %+v up and %+v down", len(got), frames, up, down)
	return nil
}
