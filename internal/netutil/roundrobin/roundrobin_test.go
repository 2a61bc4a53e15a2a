package roundrobin

import (
	"net/netip"
	"slices"
	"testing"
)

func addrOf(host byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, host}) }

func TestNext(t *testing.T) {
	c := Cursor{Last: addrOf(1)}
	for _, step := range []struct {
		what     string
		backends []byte
		states   map[byte]State
		want     []byte // 0: none
	}{
		{"in turn", []byte{1, 3, 5}, nil, []byte{3, 5, 1, 3}},
		{"a change keeps the order", []byte{1, 4, 5}, nil, []byte{4, 5, 1}},
		{"an unresponsive one is skipped", []byte{1, 4, 5}, map[byte]State{4: Unresponsive}, []byte{5, 1, 5}},
		{"unless no other is left", []byte{1, 4, 5}, map[byte]State{1: Excluded, 4: Unresponsive, 5: Unresponsive}, []byte{4, 5, 4}},
		{"all excluded", []byte{1}, map[byte]State{1: Excluded}, []byte{0}},
	} {
		var got []byte
		for range step.want {
			next, ok := Next(&c, step.backends, addrOf, func(b byte) State { return step.states[b] })
			if ok {
				c.Last = addrOf(next)
			}
			got = append(got, next)
		}
		if !slices.Equal(got, step.want) {
			t.Errorf("%s: backends %v, want %v", step.what, got, step.want)
		}
	}
}

func TestNewCursorsBeginAnywhere(t *testing.T) {
	first := make(map[byte]bool)
	for range 200 {
		next, _ := Next(new(Cursor), []byte{1, 2, 3}, addrOf, func(byte) State { return Ready })
		first[next] = true
	}
	if len(first) != 3 {
		t.Errorf("new cursors began with %v, want each of three backends", first)
	}
}

func TestTableEvictsLeastRecentlyUsed(t *testing.T) {
	table := Table[int]{Limit: 4}
	inUse := table.Cursor(-1)
	for port := range 100 {
		table.Cursor(port)
		if table.Cursor(-1) != inUse || len(table.cursors) > table.Limit {
			t.Fatalf("after port %d: %d cursors, or the one in use is gone", port, len(table.cursors))
		}
	}
}
