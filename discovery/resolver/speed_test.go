package resolver

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A query costs the same on a network of ten thousand endpoints as on one of ten,
// because names are indexed.
func TestQuestionCostsNoScan(t *testing.T) {
	cost := func(tasks int) float64 {
		c := New(Config{Store: crowd(tasks)}).client(Scope{Networks: []string{"id-ngx_net"}})
		packet := mustPack(t, question("crowd.7.id7.ngx_net", dns.TypeA))
		out := make([]byte, 0, maxQuery)
		return testing.AllocsPerRun(100, func() {
			q, _ := c.read(packet, false)
			if pack(c.answer(q), q.size, out) == nil {
				t.Fatal("no answer")
			}
		})
	}
	few, many := cost(10), cost(10_000)
	if few != many || few > 30 {
		t.Errorf("%v allocations for a name among 10, %v among 10,000", few, many)
	}
}

// BenchmarkAnswer measures a query and its answer; throughput counts the bytes of
// both.
func BenchmarkAnswer(b *testing.B) {
	c := New(Config{Store: world()}).client(both)
	for name, qtype := range map[string]uint16{"my-test": dns.TypeA, "tasks.my-test": dns.TypeA, "rr": dns.TypeAAAA} {
		b.Run(name+"/"+dns.TypeToString[qtype], func(b *testing.B) {
			packet := mustPack(b, question(name, qtype))
			out := make([]byte, 0, maxQuery)
			b.ReportAllocs()
			for b.Loop() {
				q, _ := c.read(packet, false)
				wire := pack(c.answer(q), q.size, out)
				b.SetBytes(int64(len(packet) + len(wire)))
			}
		})
	}
}

// BenchmarkChange measures the first query after one of many endpoints has changed.
func BenchmarkChange(b *testing.B) {
	for _, tasks := range []int{600, 60_000} {
		b.Run(fmt.Sprint(tasks), func(b *testing.B) {
			builder, store := directory.NewBuilder(tasks), directory.NewStore()
			at := func(i int) *directory.Endpoint {
				a := netip.AddrFrom4([4]byte{10, 10, byte(i >> 8), byte(i)})
				return task(fmt.Sprintf("s%d", i/30), "", i, a.String())
			}
			for i := range tasks {
				builder.Set(at(i))
			}
			s, scope := New(Config{Store: store}), Scope{Networks: []string{"big"}}
			publish := func(version int) {
				snap := &directory.Snapshot{Version: uint64(version), ID: "big", Name: "big", VNI: 1}
				builder.Fill(snap)
				store.Publish(snap)
				if addrs, _, _ := s.Lookup(scope, "tasks.s7"); len(addrs) != 30 {
					b.Fatal(addrs)
				}
			}
			publish(0)
			for i := 1; b.Loop(); i++ {
				builder.Set(at(i % tasks))
				publish(i)
			}
		})
	}
}
