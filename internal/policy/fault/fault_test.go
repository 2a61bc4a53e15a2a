package fault

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/netem"
)

const taskID = ".0123456789abcdefghijklmno"

func mustNew(t *testing.T, req types.FaultRequest) *Fault {
	t.Helper()
	f, err := New(types.Fault{FaultRequest: req})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestBadRequests(t *testing.T) {
	for want, req := range map[string]types.FaultRequest{
		`end ""`:                     {To: "db", Cut: true},
		`end "db:"`:                  {From: "api", To: "db:", Cut: true},
		`end "d[b"`:                  {From: "api", To: "d[b", Cut: true},
		`end "db:1/icmp`:             {From: "api", To: "db:1/icmp", Cut: true},
		"1 to 65535":                 {From: "api:65536", To: "db", Cut: true},
		"no effect":                  {From: "api", To: "db", OneWay: true},
		"a cut cannot be combined":   {From: "api", To: "db", Cut: true, Loss: 0.1},
		"a reset cannot be combined": {From: "api", To: "db", Reset: true, Delay: time.Second},
		"both directions":            {From: "api", To: "db", Reset: true, OneWay: true},
		`end "a,,b"`:                 {From: "a,,b", To: "db", Cut: true},
		"65 members":                 {From: strings.Repeat("a,", 64) + "a", To: "db", Cut: true},
		"second end":                 {From: "api,192.0.2.1", To: "db", Cut: true},
		"stay inside":                {From: "api", To: "[::1]:80", Cut: true},
		`not "https://a.test"`:       {From: "api", To: "https://a.test", Cut: true},
		`not "10.0.0.0/33"`:          {From: "api", To: "10.0.0.0/33", Cut: true},
		"delay -1s":                  {From: "api", To: "db", Delay: -time.Second},
		"jitter 1h":                  {From: "api", To: "db", Jitter: time.Hour},
		"loss 200%":                  {From: "api", To: "db", Loss: 2},
		"loss NaN":                   {From: "api", To: "db", Loss: math.NaN()},
		"rate 8bit":                  {From: "api", To: "db", Rate: 8},
	} {
		if _, err := New(types.Fault{FaultRequest: req}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", req, err, want)
		}
	}
}

func TestNames(t *testing.T) {
	all := map[string]Names{
		"db.1": NamesOf("db.1"+taskID, "db"), "db.10": NamesOf("db.10"+taskID, ""), "dbx": NamesOf("DBx", ""),
		"shop_db.1": NamesOf("shop_db.1"+taskID, "shop_db"), "laptop": NamesOf("laptop", "db"), // in the service's place
	}
	for text, want := range map[string]string{
		"db": "db.1 db.10 laptop", "DB.1:80": "db.1", "db.*": "db.1 db.10", "db*": "db.1 db.10 dbx laptop", "/dbx": "dbx",
		"db.1" + taskID: "db.1", "*abc*": "", "d": "", "db.1 Shop": "db.1 shop_db.1",
		"dbx,db.1:80": "db.1 dbx", "dbx,db.1 ,shop": "db.1 dbx shop_db.1", "db.1,dbx ,shop": "db.1 dbx",
	} {
		text, stack, _ := strings.Cut(text, " ")
		end, err := ParseEnd(text)
		end.setStacks(stack)
		var got []string
		for name, names := range all {
			if end.Matches(names) {
				got = append(got, name)
			}
		}
		if slices.Sort(got); err != nil || strings.Join(got, " ") != want {
			t.Errorf("%s matches %v, %v; want %s", text, got, err, want)
		}
	}
}

// addrs are those of a network. The switch has late.1, and the snapshot does not.
var addrs = map[string]string{"api.1": "10.0.0.1", "db.1": "10.0.0.2", "db.2": "10.0.0.3", "late.1": "10.0.0.4", "lb": "10.0.0.9", "db": "10.0.0.100"}

func at(text string) netip.AddrPort {
	name, port, _ := strings.Cut(text, ":")
	return netip.MustParseAddrPort(addrs[name] + ":" + port)
}

func tableOf(faults ...*Fault) *Table {
	snap := new(directory.Snapshot)
	for _, ep := range []*directory.Endpoint{
		{Name: "api.1" + taskID, Addr: at("api.1:0").Addr()},
		{Name: "lb", Addr: at("lb:0").Addr(), Kind: directory.LoadBalancer},
		{Name: "db.1" + taskID, Addr: at("db.1:0").Addr(), ServiceID: "db", ServiceName: "db", VIP: at("db:0").Addr()},
		{Name: "db.2" + taskID, Addr: at("db.2:0").Addr(), ServiceID: "db", ServiceName: "db", VIP: at("db:0").Addr()},
	} {
		snap.Endpoints = snap.Endpoints.With(ep.Addr, ep)
	}
	snap.Services, snap.VIPs = directory.Services(snap.Endpoints)
	return NewTable(faults, snap, map[netip.Addr]Names{at("late.1:0").Addr(): NamesOf("late.1"+taskID, "")}, nil)
}

// byClientPort is a balancer that leads the client's port 1 to db.1 and port 2 to db.2, and knows no other flow.
type byClientPort struct{}

func (byClientPort) BackendOf(_ uint8, client, _ netip.AddrPort, _ bool) netip.Addr {
	if client.Port() > 2 {
		return netip.Addr{}
	}
	return at(fmt.Sprintf("db.%d:0", client.Port())).Addr()
}

// lineOf returns the line of a TCP segment such as "api.1:7>db.1:80".
func lineOf(table *Table, segment string) (Line, bool) {
	from, to, _ := strings.Cut(segment, ">")
	ip, _ := encap.ParseIP(encap.NewTCPSegment(at(from), at(to), encap.TCPFlagACK, 1, 1, 0))
	return table.LineOf(ip, byClientPort{})
}

func TestWhichPackets(t *testing.T) {
	for _, c := range []struct{ ends, hit, spared string }{
		{"api db", "api.1:7>db.1:80 db.2:80>api.1:7 api.1:7>db:80 db:80>api.1:1", "db.1:7>db.2:80 late.1:7>db.1:80 lb:7>db.1:80"},
		{"api db one-way", "api.1:7>db.1:80 api.1:80>db.1:7", "db.1:80>api.1:7"},
		{"api db:80", "api.1:7>db.1:80 db.1:80>api.1:7", "api.1:7>db.1:81 db.1:7>api.1:80"},
		{"db:80 api one-way", "db.1:80>api.1:7", "api.1:7>db.1:80 db.1:81>api.1:7"},
		{"api db:80/udp", "", "api.1:7>db.1:80"},
		{"api db.2", "api.1:2>db:80 db:80>api.1:2", "api.1:1>db:80 db:80>api.1:1 api.1:7>db:80 api.1:7>db.1:80"},
		{"db.1 db.*", "db.1:7>db.2:80 db.2:7>db.1:80 db.1:2>db:80", "db.1:7>db.1:80 db.1:1>db:80 db:80>db.1:1 db.2:2>db:80"},
		{"api,db.1 db.2,late", "api.1:7>db.2:80 late.1:7>db.1:80 db.1:2>db:80", "api.1:7>db.1:80 late.1:7>db.2:80 api.1:1>db:80"},
		{"api db.1:80,db.2:81", "api.1:7>db.1:80 db.2:81>api.1:7", "api.1:7>db.1:81 api.1:7>db.2:80"},
		{"api db.1,db.2", "api.1:7>db:80", "late.1:7>db:80"},
		{"* *", "late.1:7>api.1:80", "lb:7>api.1:80 api.1:7>api.1:80"},
	} {
		ends := strings.Fields(c.ends)
		table := tableOf(mustNew(t, types.FaultRequest{From: ends[0], To: ends[1], OneWay: len(ends) > 2, Cut: true}))
		for segment := range strings.FieldsSeq(c.hit + " " + c.spared) {
			if _, hit := lineOf(table, segment); hit != slices.Contains(strings.Fields(c.hit), segment) {
				t.Errorf("fault %s: %s is hit: %v", c.ends, segment, hit)
			}
		}
	}
	if tableOf(mustNew(t, types.FaultRequest{From: "a", To: "b", Cut: true})) != nil {
		t.Error("a network without an end of a fault has a table")
	}
}

// A client is a sandbox with the answers that it has got.
type client struct {
	name    string
	answers map[string]string // names by address
}

func (c client) Names() Names                { return NamesOf(c.name, "") }
func (client) Connections() []flowtrack.Flow { return nil }

func (c client) LookedUp(addr netip.Addr, match func(string) bool) bool {
	name, ok := c.answers[addr.String()]
	return ok && match(name)
}

func TestHostsOutside(t *testing.T) {
	api, api6, web := netip.MustParseAddr("172.18.0.2"), netip.MustParseAddr("fd00::2"), netip.MustParseAddr("172.18.0.3")
	answers := map[string]string{"192.0.2.1": "pay.example.com", "192.0.2.2": "example.com"}
	sandboxes := map[netip.Addr]Sandbox{api: client{"api", answers}, api6: client{"api", answers}, web: client{"web", answers}}
	outside := &types.FaultOutside{Hosts: map[string][]netip.Addr{"pay.example.com": {netip.MustParseAddr("192.0.2.9")}, "*.example.com": nil}}
	for _, c := range []struct{ to, hit, spared string }{
		{"Pay.example.com:443", "192.0.2.1:443 192.0.2.9:443", "192.0.2.1:80 192.0.2.2:443"},
		{"*.example.com", "192.0.2.1:80", "192.0.2.2:80 192.0.2.9:80"},
		{"192.0.2.0/30:80/tcp,db", "192.0.2.3:80 [64:ff9b::c000:203]:80", "192.0.2.4:80 192.0.2.3:81"},
		{"2001:db8::1,[2001:db8:1::/48]:80", "[2001:db8::1]:1 [2001:db8:1::7]:80", "[2001:db8::2]:1 [2001:db8:1::7]:81"},
		{"*", "", "192.0.2.1:80"},
	} {
		f, err := New(types.Fault{From: "api", To: c.to, Cut: true, Outside: outside})
		if err != nil {
			t.Fatal(err)
		}
		table := NewGatewayTable([]*Fault{f}, sandboxes)
		meets := func(from, to netip.AddrPort) bool { return len(table.Between(encap.ProtocolTCP, from, to)) > 0 }
		for text := range strings.FieldsSeq(c.hit + " " + c.spared) {
			host, task, want := netip.MustParseAddrPort(text), netip.AddrPortFrom(api, 7), slices.Contains(strings.Fields(c.hit), text)
			if host.Addr().Is6() {
				task = netip.AddrPortFrom(api6, 7)
			}
			if meets(task, host) != want || meets(host, task) != want || meets(netip.AddrPortFrom(web, 7), host) {
				t.Errorf("fault api %s: %s is hit: %v, want %v", c.to, host, meets(task, host), want)
			}
		}
	}
}

func TestCheck(t *testing.T) {
	front, back := []string{"front"}, []string{"back"}
	parties := []Party{
		{Name: "api", Service: "api", Networks: []string{"front", "back"}},
		{Name: "api.1" + taskID, Networks: []string{"front", "back"}, Running: true, Gateway: true, Listens: []uint16{}},
		{Name: "db", Service: "db", Networks: back, Published: map[uint16]uint16{15432: 5432, 80: 81, 8080: 80}},
		{Name: "db.1" + taskID, Networks: back, Running: true, Listens: []uint16{5432}},
		{Name: "web", Service: "web", Networks: front},
		{Name: "onhost.1" + taskID, HostNetwork: true},
		{Name: "bare.1" + taskID, Networks: front, Running: true, NoTUN: true},
		{Name: "stopped", AnyNetwork: true},
	}
	for ends, want := range map[string]string{
		"api db:5432": "", "db:5432 api": "", "api db:80": "", "api api": "", "api.1 api.*": "", "db *": "", "db stopped": "", "web unknown": "",
		"api,web db,bare": "", "api 192.0.2.1": "", "web 192.0.2.1": "", "web:5432 api": "",

		"api db:15432":    "write db:5432",
		"api web,onhost":  "onhost is on the network host",
		"web db":          "web and db have no network in common",
		"api,web db":      "web and db have no network in common",
		"web api,db":      "db and web have no network in common",
		"api:5432 db":     "api does not listen on port 5432, but db does: write db:5432",
		"api.1 api.1":     "both ends are api.1",
		"stopped stopped": "both ends are stopped",
		"db 192.0.2.1":    "db does not reach 192.0.2.1",
		"* 192.0.2.1":     "without TUN",
	} {
		from, to, _ := strings.Cut(ends, " ")
		err := mustNew(t, types.FaultRequest{From: from, To: to, Cut: true}).Check(parties)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("fault %s: %v, want %q", ends, err, want)
		}
	}
}

// fates sends segments of 1,250 bytes at one instant.
func fates(table *Table, segment string, n int) []Fate {
	list := slices.Repeat([]Fate{{Size: 1250}}, n)
	line, _ := lineOf(table, segment)
	line.Send(list, time.Unix(1, 0))
	return list
}

func TestFaultsAddUp(t *testing.T) {
	table := tableOf(
		mustNew(t, types.FaultRequest{From: "api", To: "db", Delay: 20 * time.Millisecond, Loss: 0.5}),
		mustNew(t, types.FaultRequest{From: "db.1", To: "*", Delay: 5 * time.Millisecond, Loss: 0.5}),
	)
	for segment, want := range map[string]struct {
		arrive int
		wait   time.Duration
	}{"api.1:7>db.1:80": {2500, 25 * time.Millisecond}, "db.2:80>api.1:7": {5000, 20 * time.Millisecond}} {
		got := slices.DeleteFunc(fates(table, segment, 10_000), func(f Fate) bool { return f.Verdict != netem.Arrives })
		if math.Abs(float64(len(got)-want.arrive)) > 200 || got[0].Wait != want.wait {
			t.Errorf("%s: %d arrive after %v, want %v", segment, len(got), got[0].Wait, want)
		}
	}
}

func TestRateIsPerPairAndSegment(t *testing.T) {
	table := tableOf(mustNew(t, types.FaultRequest{From: "api", To: "db", Rate: 10e6})) // a segment takes 1 ms
	for _, segment := range []string{"api.1:7>db.1:80", "api.1:7>db.2:80", "db.1:80>api.1:7"} {
		got := fates(table, segment, 200)
		if got[0].Wait != time.Millisecond || got[100].Wait != 101*time.Millisecond || got[101].Verdict != netem.QueueFull {
			t.Errorf("%s: fates %v, %v, %v", segment, got[0], got[100], got[101])
		}
	}
}

func TestSeed(t *testing.T) {
	run := func(seed uint64, others int) []Fate {
		table := tableOf(mustNew(t, types.FaultRequest{From: "api", To: "db", Loss: 0.5, Seed: &seed}))
		fates(table, "api.1:7>db.2:80", others)
		return fates(table, "api.1:7>db.1:80", 100)
	}
	if !slices.Equal(run(7, 0), run(7, 3)) || slices.Equal(run(7, 0), run(8, 0)) {
		t.Error("the losses between two tasks do not depend on the seed alone")
	}
}

func TestLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		installed := 0
		set := NewSet(func(faults []*Fault) { installed = len(faults) })
		put := func(id int) (bool, error) {
			_, isNew, err := set.Put(&Fault{ID: fmt.Sprint(id)})
			return isNew, err
		}
		for id := range Max + 1 {
			if isNew, err := put(id); isNew != (id < Max) || isNew != (err == nil) {
				t.Fatalf("fault %d: %v, %v", id, isNew, err)
			}
		}
		time.Sleep(Lease / 2)
		if isNew, err := put(3); isNew || err != nil {
			t.Errorf("renewal: %v, %v", isNew, err)
		}
		time.Sleep(Lease - time.Millisecond)
		if list := set.List(); len(list) != 1 || list[0].ID != "3" || installed != 1 {
			t.Errorf("after the lease of the others %d faults are installed: %v", installed, list)
		}
		if set.Remove("3"); installed != 0 {
			t.Error("the fault was not removed")
		}
		set.Watch(func([]*Fault) error { return errors.ErrUnsupported })
		if _, err := put(1); err == nil || installed != 0 {
			t.Errorf("a fault that the watcher refuses: %v, %d are installed", err, installed)
		}
	})
}
