package allowlist

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/policy"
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
	owner := &flowlog.Owner{Identity: func() flowlog.Identity { return flowlog.ServiceIdentity("api") }}
	w := &world{t: t, Guard: NewGuard(Config{Owner: owner, File: file, Warn: func(err error) { t.Error(err) }})}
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

func (w *world) found(name string, addrs ...netip.Addr) {
	w.Answered(directory.DNSAnswer{Name: name, Result: directory.DNSFound, Addrs: addrs})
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
	w.found("a.test", server, six)
	w.found("b.test", server)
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
	w.found("a.test", server)
	w.found("turn.test", nth(0))
	open := w.connect(nth(0), 443)
	const answers = flowlog.MaxLookups + 100
	for i := 1; i <= answers; i++ {
		w.found("turn.test", nth(i))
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
	for i := range 2 * flowlog.MaxLookups {
		w.found(fmt.Sprint("host", i, ".test"), nth(i), server)
		if w.connect(nth(0), 443) == nil {
			t.Fatalf("an address in use is closed after %d answers", i)
		}
	}
	if n := len(w.owner.Lookups.All()); n != flowlog.MaxLookups {
		t.Errorf("%d lookups", n)
	}
}

func TestChangeJudgesOpenConnections(t *testing.T) {
	w, reviews := newWorld(t, "", policy.Audit), 0
	w.table.OnChange(func() { reviews++ })
	w.found("a.test", server)
	plain, neighbour, other := w.connect(server, 443), w.connect(server, 443), w.connect(nth(1), 80)
	neighbour.AdmitHello("b.test", true)
	w.limit("a.test")
	if !plain.Valid() || neighbour.Valid() || other.Valid() || reviews != 1 {
		t.Errorf("valid: %v %v %v after %d reviews", plain.Valid(), neighbour.Valid(), other.Valid(), reviews)
	}
	if entries, _ := w.Journal.After(0); !slices.Equal(policy.Shorten(entries), []string{"11.0.0.1:80", "a.test", "b.test"}) {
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

func TestCheckLeavesLookupsAlone(t *testing.T) {
	const port = 40001
	w, private := newWorld(t, "", "a.test, *.corp.test, b.test:22"), netip.MustParseAddr("10.0.0.1")
	check := func(name string, addr netip.Addr) string {
		c := w.NewCheck()
		defer c.End()
		c.AsksFrom(port)
		w.Answered(directory.DNSAnswer{Name: name, Result: directory.DNSFound, Addrs: []netip.Addr{addr}, TCPPort: port})
		lacking := c.Lacking(name, encap.ProtocolTCP, 443, []netip.Addr{addr})
		if len(lacking) == 0 && w.connect(addr, 443) == nil {
			t.Errorf("the check's own connection to %s is denied", name)
		}
		return fmt.Sprint(policy.Shorten(policy.EntriesFor(lacking)))
	}
	if got := check("a.test", server); got != "[]" || w.connect(server, 443) != nil {
		t.Errorf("a listed name lacks %s, or the check has opened its address", got)
	}
	if got := check("a.test", server); got != "[198.51.100.2]" {
		t.Errorf("after the task has dialed the address without a lookup: %s", got)
	}
	w.found("a.test", server)
	for name, want := range map[string]string{"a.test": "[]", "b.test": "[b.test]", "c.test": "[c.test]"} {
		if got := check(name, server); got != want {
			t.Errorf("%s at the same address lacks %s", name, got)
		}
	}
	if got := check("db.corp.test", private); got != "[db.corp.test]" {
		t.Errorf("a wildcard's private host lacks %s", got)
	}
}

func TestProxyRequests(t *testing.T) {
	for first, want := range map[string]bool{
		"CONNECT a.test:443 HTTP/1.1\r\n": true, "GET http://a.test/ HTTP/1.1\r\n": true, "\x05\x02\x00\x02": true,
		"GET /?to=http://a.test HTTP/1.1\r\n": false, `CONNECT {"verbose":false}`: false, "\x05\x00\x0b\x03": false, "SSH-2.0": false, "": false,
	} {
		if isProxyRequest([]byte(first)) != want {
			t.Errorf("%q: want %v", first, want)
		}
	}
}
