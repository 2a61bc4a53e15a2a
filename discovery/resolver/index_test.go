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

// The aliases of `ovnd test` give a service the names that it has in Compose.
func TestNamesOfCompose(t *testing.T) {
	early, single := []string{directory.AliasEarly}, []string{directory.AliasEarly, directory.AliasSingle}
	for _, c := range []struct {
		aliases []string
		pending []bool // of each task
		want    string
	}{
		{nil, []bool{true}, "[]"},
		{nil, []bool{false}, "[10.0.0.99]"},
		{early, []bool{true, true}, "[10.0.0.1 10.0.0.2]"},
		{early, []bool{true, false}, "[10.0.0.99]"},
		{single, []bool{true}, "[10.0.0.1]"},
		{single, []bool{true, false}, "[10.0.0.2]"},
		{single, []bool{false, false}, "[10.0.0.99]"},
	} {
		builder := directory.NewBuilder(0)
		for i, pending := range c.pending {
			a := netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)})
			builder.Set(&directory.Endpoint{ID: a.String(), Addr: a, ServiceID: "db", ServiceName: "db", Aliases: c.aliases, VIP: netip.MustParseAddr("10.0.0.99"), Pending: pending})
		}
		snap := &directory.Snapshot{Name: "net", VNI: 1}
		builder.Fill(snap)
		if got := fmt.Sprint(newIndex(snap, nil).lookup("db").addresses()); got != c.want {
			t.Errorf("%+v: %s", c, got)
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

func TestIndexesAreKeptWhileTheirNetworksAre(t *testing.T) {
	store := world()
	x := newIndexes(store)
	if first := x.of("id-ngx_net"); x.renew("id-ngx_net") != first {
		t.Error("one snapshot is indexed twice")
	}
	store.Remove("id-ngx_net")
	if x.of("id-other.net"); x.renew("id-ngx_net") != nil || len(*x.byID.Load()) != 1 {
		t.Errorf("the indexes are %v", *x.byID.Load())
	}
}

func TestTasksWithPendingProtocols(t *testing.T) {
	complete := &directory.Endpoint{Addr: netip.MustParseAddr("10.0.0.1")}
	onlyTCP := &directory.Endpoint{Addr: netip.MustParseAddr("10.0.0.2"), PendingProtocols: directory.Only(directory.UDP)}
	onlyUDP := &directory.Endpoint{Addr: netip.MustParseAddr("10.0.0.3"), PendingProtocols: directory.Only(directory.TCP)}
	for want, backends := range map[string][]*directory.Endpoint{
		"[10.0.0.1]": {complete, onlyTCP, onlyUDP},
		"[10.0.0.2]": {onlyTCP, onlyUDP},
		"[]":         {onlyUDP},
	} {
		var r record
		if r.addTasks(&directory.Service{Backends: backends}); fmt.Sprint(r.v4) != want {
			t.Errorf("the tasks are %v, want %s", r.v4, want)
		}
	}
}

// A service whose tasks are only starting has no address yet, so an alias that it shares leads to the ready service.
func TestStartingServiceHasNoAddress(t *testing.T) {
	s := directory.NewStore()
	blue, green := task("blue", "10.10.0.2", 1, "10.10.0.3"), task("green", "10.10.0.4", 1, "10.10.0.5")
	blue.Aliases, green.Aliases = []string{"app"}, []string{"app"}
	green.Pending, green.PendingProtocols = true, directory.Only(directory.TCP)
	network(s, "ngx_net", "10.10.0.0/16", 1, blue, green)
	for name, want := range map[string]string{"app": "[10.10.0.2]", "green": "[]"} {
		if addrs, _, known := New(Config{Store: s}).Lookup(both, name); fmt.Sprint(addrs) != want || !known {
			t.Errorf("%s is %v, want %s; known: %t", name, addrs, want, known)
		}
	}
}
