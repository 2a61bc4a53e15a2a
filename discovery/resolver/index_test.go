package resolver

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// An index that was updated many times has the same names as a new one.
func TestIndexFollowsChanges(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(names ...string) string { return names[random.IntN(len(names))] }
	builder := directory.NewBuilder(0)
	var ix *index
	for version := range 2000 {
		for range 1 + random.IntN(3) {
			a := netip.AddrFrom4([4]byte{10, 10, 0, byte(random.IntN(40))})
			if random.IntN(3) == 0 {
				builder.Delete(a)
				continue
			}
			service := pick("", "a", "b", "tasks.a")
			builder.Set(&directory.Endpoint{
				ID: a.String(), Addr: a, Name: pick("a", "b", "C", "d"), TaskAliases: []string{pick("a", "e", "E")},
				ServiceID: service, ServiceName: service, Aliases: []string{pick("a", "f")},
				VIP:      netip.AddrFrom4([4]byte{10, 10, 0, byte(random.IntN(60))}),
				Disabled: random.IntN(4) == 0, Pending: random.IntN(8) == 0,
			})
		}
		snap := &directory.Snapshot{Version: uint64(version), Name: "net", VNI: 1}
		builder.Fill(snap)
		ix = newIndex(snap, ix)
		if got, want := names(ix), names(newIndex(snap, nil)); !slices.Equal(got, want) {
			t.Fatalf("version %d:\n%q, want\n%q", version, got, want)
		}
	}
}

// names returns the addresses of all names, sorted.
func names(ix *index) (list []string) {
	for name, r := range ix.records.All() {
		list = append(list, fmt.Sprint(name, r.v4, len(r.endpoints), len(r.services), len(r.tasks)))
	}
	slices.Sort(list)
	return list
}
