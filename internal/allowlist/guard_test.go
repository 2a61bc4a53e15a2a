package allowlist

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flowlog/naming"
	"github.com/ovnd/ovnd/internal/model/lookup"
	"github.com/ovnd/ovnd/internal/model/policy"
	"github.com/ovnd/ovnd/internal/netutil/ip6"
)

var (
	task   = netip.MustParseAddr("172.18.0.2")
	server = netip.MustParseAddr("198.51.100.2")
)

// A world is a gateway with one task.
type world struct {
	*Guard
	t      *testing.T
	table  Table
	remove func()
}

func newWorld(t *testing.T, file, hosts string) *world {
	owner := &naming.Owner{Identity: func() naming.Identity { return naming.OfService("api") }}
	w := &world{t: t, Guard: NewGuard(Config{Owner: owner, Journal: new(Journal), File: file, Warn: func(err error) { t.Error(err) }})}
	w.limit(hosts)
	w.Save()
	w.remove = w.table.Add(task, w.Guard, nil)
	return w
}

func (w *world) limit(option string) {
	e, err := policy.ParseEgress(option)
	if err != nil || w.Set(e) != nil {
		w.t.Fatal(err)
	}
}

// connect returns nil if the connection is denied.
func (w *world) connect(to netip.Addr, port uint16) *Pass {
	p, from := new(Pass), task
	if to.Is6() {
		from = ip6.OnBridge(task)
	}
	if !w.table.Admit(p, encap.ProtocolTCP, netip.AddrPortFrom(from, 40000), netip.AddrPortFrom(to, port)) {
		return nil
	}
	return p
}

func nth(i int) netip.Addr { return netip.AddrFrom4([4]byte{11, byte(i >> 16), byte(i >> 8), byte(i)}) }

func TestAnswersOpenAddresses(t *testing.T) {
	w, six := newWorld(t, "", "a.test, b.test:22"), netip.MustParseAddr("2001:db8::2")
	if w.connect(server, 443) != nil || w.connect(six, 443) != nil {
		t.Error("an address is open without an answer")
	}
	w.Answered("a.test", lookup.Found, []netip.Addr{server, six})
	w.Answered("b.test", lookup.Found, []netip.Addr{server})
	if w.connect(server, 443) == nil || w.connect(server, 22) == nil || w.connect(six, 443) == nil || w.connect(six, 22) != nil {
		t.Error("the addresses are not open at the ports of their names")
	}
	for name, want := range map[string]bool{"A.test.": true, "": true, server.String(): true, "b.test": false, "c.test": false} {
		if got := w.connect(server, 443).AdmitHello(name, true); got != want {
			t.Errorf("TLS name %q: %v", name, got)
		}
	}
	if w.connect(server, 443).AdmitHello("", false) {
		t.Error("an unreadable ClientHello passes")
	}
}

func TestChangingAddressesWorkForEver(t *testing.T) {
	file := filepath.Join(t.TempDir(), "lookups", "id")
	w := newWorld(t, file, "a.test, turn.test")
	w.Answered("a.test", lookup.Found, []netip.Addr{server})
	w.Answered("turn.test", lookup.Found, []netip.Addr{nth(0)})
	open := w.connect(nth(0), 443)
	const answers = naming.MaxLookups + 100
	for i := 1; i <= answers; i++ {
		w.Answered("turn.test", lookup.Found, []netip.Addr{nth(i)})
		if w.connect(nth(i), 443) == nil {
			t.Fatalf("answer %d opens nothing", i)
		}
	}
	w.limit("turn.test a.test")
	if !open.Valid() {
		t.Error("a change ends a connection whose address the guard has forgotten")
	}
	if info, err := os.Stat(file); err != nil || info.Size() > 64<<10 {
		t.Errorf("the file: %+v, %v", info, err)
	}
	for _, w := range []*world{w, newWorld(t, file, "a.test, turn.test")} { // the second is the node's next process
		if w.connect(server, 443) == nil || w.connect(nth(answers), 443) == nil || w.connect(nth(0), 443) != nil {
			t.Error("want the stable address and the newest ones open, and no others")
		}
	}
	w.Remove()
	if left, _ := os.ReadDir(filepath.Dir(file)); len(left) > 0 {
		t.Errorf("%v are left", left)
	}
}

func TestLookupsAreLimited(t *testing.T) {
	w := newWorld(t, "", "*.test")
	for i := range 2 * naming.MaxLookups {
		w.Answered(fmt.Sprint("host", i, ".test"), lookup.Found, []netip.Addr{nth(i), server})
		if w.connect(nth(0), 443) == nil {
			t.Fatalf("an address in use is closed after %d answers", i)
		}
	}
	if n := len(w.owner.Lookups.All()); n != naming.MaxLookups {
		t.Errorf("%d lookups", n)
	}
}

func TestChangeJudgesOpenConnections(t *testing.T) {
	w, reviews := newWorld(t, "", policy.Audit), 0
	w.table.OnChange(func() { reviews++ })
	w.Answered("a.test", lookup.Found, []netip.Addr{server})
	plain, neighbour, other := w.connect(server, 443), w.connect(server, 443), w.connect(nth(1), 80)
	neighbour.AdmitHello("b.test", true)
	w.limit("a.test")
	if !plain.Valid() || neighbour.Valid() || other.Valid() || reviews != 1 {
		t.Errorf("valid: %v %v %v after %d reviews", plain.Valid(), neighbour.Valid(), other.Valid(), reviews)
	}
	if entries, _ := w.journal.After(0); !slices.Equal(policy.Shorten(entries), []string{"11.0.0.1:80", "a.test", "b.test"}) {
		t.Errorf("the journal has %q", entries)
	}
}

func TestAddressChangesHands(t *testing.T) {
	w := newWorld(t, "", server.String())
	old := w.connect(server, 443)
	w.remove()
	if w.connect(nth(1), 443) != nil {
		t.Error("the last packets of a task pass unchecked")
	}
	next := newWorld(t, "", "")
	w.table.Add(task, next.Guard, nil)
	if !w.table.IsInherited(old) {
		t.Error("the next task may use a flow of the last one")
	}
}
