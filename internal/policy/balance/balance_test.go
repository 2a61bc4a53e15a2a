package balance

import (
	"crypto/rand"
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/internal/model/directory"
)

func addrOf(host byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, host}) }

// take returns the slot that gets a connection, or 0. Each call has new tasks, and those in even slots are local.
func take(r Request, slots []byte, states map[byte]State) byte {
	for _, slot := range slots {
		r.Backends = append(r.Backends, &directory.Endpoint{
			Addr: addrOf(slot), ServiceID: "id", ServiceName: "web", Name: fmt.Sprintf("web.%d.%s", slot, rand.Text()), SandboxID: []string{"local", ""}[slot%2],
		})
	}
	i := r.Next(func(i int) State { return states[slots[i]] })
	if i < 0 {
		return 0
	}
	r.Cursor.Last = addrOf(slots[i])
	return slots[i]
}

func TestLocal(t *testing.T) {
	for want, states := range map[[3]byte]map[byte]State{{2, 4, 2}: nil, {4, 4, 4}: {2: Unresponsive}, {3, 1, 3}: {2: Unresponsive, 4: Excluded}} {
		r := Request{Mode: directory.BalanceLocal, Cursor: &Cursor{Last: addrOf(1)}}
		for _, slot := range want {
			if got := take(r, []byte{1, 2, 3, 4}, states); got != slot {
				t.Errorf("with %v: slot %d, want the order %v", states, got, want)
			}
		}
	}
}

// A fifth task takes a fifth of the clients, and no others move. While it does not answer, they are back.
func TestClient(t *testing.T) {
	var shares [6]int
	for i := range 5000 {
		r := Request{Mode: directory.BalanceClient, Client: netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}), Cursor: new(Cursor)}
		slots := []byte{1, 2, 3, 4, 5}
		before, after, meanwhile := take(r, slots[:4], nil), take(r, slots, nil), take(r, slots, map[byte]State{5: Unresponsive})
		if moved := after != before && after != 5; moved || meanwhile != before {
			t.Fatalf("%s has the slots %d, %d and %d", r.Client, before, after, meanwhile)
		}
		shares[after]++
	}
	if slices.Min(shares[1:]) < 900 || slices.Max(shares[1:]) > 1100 {
		t.Errorf("the slots have %v clients", shares[1:])
	}
}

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
			got = append(got, take(Request{Cursor: &c}, step.backends, step.states))
		}
		if !slices.Equal(got, step.want) {
			t.Errorf("%s: backends %v, want %v", step.what, got, step.want)
		}
	}
}

func TestNewCursorsBeginAnywhere(t *testing.T) {
	first := make(map[byte]bool)
	for range 200 {
		first[take(Request{Cursor: new(Cursor)}, []byte{1, 2, 3}, nil)] = true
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

// A task that does not listen on a protocol yet gets its clients only if no other task is left.
func TestPendingProtocols(t *testing.T) {
	backends := []*directory.Endpoint{
		{Addr: addrOf(1), PendingProtocols: directory.Only(directory.UDP), SandboxID: "local"},
		{Addr: addrOf(2), PendingProtocols: directory.Only(directory.TCP)},
	}
	for _, mode := range []directory.Balance{directory.BalanceRoundRobin, directory.BalanceLocal, directory.BalanceClient} {
		for want, protocol := range []directory.Protocol{directory.TCP, directory.UDP} {
			r := Request{Backends: backends, Mode: mode, Protocol: protocol, Cursor: &Cursor{Last: backends[want].Addr}}
			if got := r.Next(func(int) State { return Ready }); got != want {
				t.Errorf("mode %d, %v: backend %d, want %d", mode, protocol, got, want)
			}
		}
	}
	if TakesUDP(backends[:1]) || !TakesUDP(backends) {
		t.Error("exactly the second backend has to take UDP")
	}
}
