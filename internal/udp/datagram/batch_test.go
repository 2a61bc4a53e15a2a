package datagram

import (
	"bytes"
	"cmp"
	"flag"
	"os"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// A recorder keeps the datagrams of one flow, and checks the limits of its runs.
type recorder struct {
	t    *rapid.T
	got  []Run
	runs int
}

func (r *recorder) SendRuns(list []Queued) int {
	q := list[0]
	if q.Count() > maxRunCount || q.Count() > 1 && len(q.Data) > maxRunBytes || !bytes.Equal(q.Frame[Headroom:], q.Data) {
		r.t.Fatalf("a run of %d datagrams with %d bytes, in a frame of %d", q.Count(), len(q.Data), len(q.Frame))
	}
	for one := range q.Split(1) {
		one.Data = bytes.Clone(one.Data)
		r.got = append(r.got, one)
	}
	clear(q.Frame[:Headroom]) // a sender may use that room
	r.runs++
	return 1
}

// However a batch joins and cuts runs, each flow gets its own datagrams, in their order and with their marks.
func TestBatchKeepsDatagrams(t *testing.T) {
	for name, value := range map[string]string{"seed": cmp.Or(os.Getenv("OVND_SEED"), "1"), "nofailfile": "true"} {
		if err := flag.Set("rapid."+name, value); err != nil {
			t.Fatal(err)
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		var b Batch
		flows, want := []*recorder{{t: t}, {t: t}}, make([][]Run, 2)
		sizes := rapid.SampledFrom([]int{0, 1, 64, 64, 64, 1200, 1200, 1201, 40000, MaxSize4})
		for i := range rapid.IntRange(1, 100).Draw(t, "runs") {
			flow, size := rapid.IntRange(0, 1).Draw(t, "flow"), sizes.Draw(t, "size")
			length := size
			if size > 0 && rapid.Bool().Draw(t, "several") {
				length = rapid.IntRange(size, min(128*size, MaxSize4)).Draw(t, "length")
			}
			r := Run{bytes.Repeat([]byte{byte(i + 1)}, length), size, rapid.SampledFrom([]uint8{0, 0, 0, 0xba}).Draw(t, "tos")}
			b.Add(flows[flow], r, nil)
			want[flow] = slices.AppendSeq(want[flow], r.Split(1))
		}
		b.Flush()
		for i, f := range flows {
			if !slices.EqualFunc(f.got, want[i], func(a, b Run) bool { return a.TOS == b.TOS && bytes.Equal(a.Data, b.Data) }) {
				t.Fatalf("flow %d has %d datagrams that differ from its %d", i, len(f.got), len(want[i]))
			}
		}
	})
}

func TestBatchJoinsDatagrams(t *testing.T) {
	var b Batch
	flow := new(recorder)
	for range 2 * maxRunCount {
		b.Add(flow, One(make([]byte, 100)), nil)
	}
	if b.Flush(); flow.runs != 2 {
		t.Errorf("%d datagrams of one size left in %d runs, want 2", len(flow.got), flow.runs)
	}
}
