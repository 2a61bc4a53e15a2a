package resolver

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

const guestAddr = "10.30.0.9"

// guestWorld returns the scope of a task on two networks. On the first, dev, a guest has these names.
func guestWorld(names ...string) (*directory.Store, Scope) {
	s := directory.NewStore()
	network(s, "dev", "10.30.0.0/24", 1, &directory.Endpoint{Name: "carol.a.guest", Addr: addr(guestAddr), TaskAliases: names})
	kafka := task("kafka", "10.40.0.2", 1, "10.40.0.3")
	kafka.TaskAliases, kafka.Aliases = []string{"kafka-1", "wiki.corp.example"}, []string{"queue"}
	starting := task("kafka", "10.40.0.2", 2, "10.40.0.4")
	starting.TaskAliases, starting.Pending = []string{"kafka-2"}, true
	network(s, "back_net", "10.40.0.0/24", 1, kafka, starting,
		&directory.Endpoint{Name: "dave.a.guest", Addr: addr("10.40.0.9"), TaskAliases: []string{"kafka-1", "printer"}})
	return s, Scope{Networks: []string{"id-dev", "id-back_net"}}
}

// zone returns a name server that has some names.
func zone(t *testing.T, names ...string) *fakeUpstream {
	return upstream(t, func(q *dns.Msg) *dns.Msg {
		if slices.Contains(names, q.Question[0].Name) {
			return answerA(q, outside)
		}
		if q.Question[0].Name == "app." { // a top-level domain has no address
			return new(dns.Msg).SetReply(q)
		}
		return new(dns.Msg).SetRcode(q, dns.RcodeNameError)
	})
}

// addressOf returns the last address in the answer about name, or "".
func addressOf(t *testing.T, server, name string) string {
	t.Helper()
	if answer := exchange(t, "udp", server, question(name, dns.TypeA)).Answer; len(answer) > 0 {
		return answer[len(answer)-1].(*dns.A).A.String()
	}
	return ""
}

func TestGuestNamesRankLast(t *testing.T) {
	hosts := filepath.Join(t.TempDir(), "hosts")
	if err := os.WriteFile(hosts, []byte("192.0.2.8 buildhost\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	store, scope := guestWorld("api", "app", "kafka-1", "kafka-2", "queue", "go", "consul", "buildhost", "printer", "wiki")
	up := zone(t, "go.dev.", "db.service.consul.", "printer.corp.example.")
	s := New(Config{Store: store, Upstreams: up.list, Hosts: NewHostsFile(hosts, nil), Search: func() []string { return []string{"corp.example"} }})
	server := serve(t, s, scope)
	for name, want := range map[string]string{
		"api": guestAddr, "API.dev": guestAddr, "app": guestAddr, "go": guestAddr, "consul": guestAddr,
		"kafka-1":           "10.40.0.3", // a task's host name, on a later network
		"kafka-1.back_net":  "10.40.0.3",
		"kafka-2":           "", // its task is starting
		"queue":             "10.40.0.2",
		"go.dev":            outside,
		"db.service.consul": outside,
		"buildhost":         "192.0.2.8",
		"printer":           outside, // in a search domain
		"printer.back_net":  "10.40.0.9",
		"wiki":              "", // the client goes on to wiki.corp.example, which is a task
	} {
		if got := addressOf(t, server, name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	for _, qtype := range []uint16{dns.TypeAAAA, dns.TypeTXT} {
		if got := exchange(t, "udp", server, question("api", qtype)); got.Rcode != dns.RcodeSuccess || len(got.Answer) > 0 {
			t.Errorf("api %s: got %v, want no records", dns.TypeToString[qtype], got)
		}
	}

	scope.NdotsSet = true // the client tries the search domains itself
	if got := addressOf(t, serve(t, s, scope), "printer"); got != "" {
		t.Errorf("with ndots, printer is %s", got)
	}
	scope.Networks = append(scope.Networks, "id-joining")
	if got := addressOf(t, serve(t, s, scope), "api"); got != "" {
		t.Errorf("before all networks are known, api is %s", got)
	}
}

// A guest keeps its name without name servers, but gains none when they fail.
func TestGuestNamesWithoutNameServers(t *testing.T) {
	store, scope := guestWorld("api", "go", "printer")
	var down atomic.Bool
	up := upstream(t, func(q *dns.Msg) *dns.Msg {
		if down.Load() {
			return new(dns.Msg).SetRcode(q, dns.RcodeServerFailure)
		}
		return answerA(q, outside)
	})
	dead := deadUpstream(t)
	s := New(Config{
		Store: store, Search: func() []string { return []string{"corp.example"} },
		Upstreams: func() []netip.AddrPort { return []netip.AddrPort{dead, up.addr} },
	})
	s.verdictTTL = time.Nanosecond
	server := serve(t, s, scope)
	if got := addressOf(t, server, "printer"); got != outside {
		t.Errorf("printer is %q, want %s", got, outside)
	}
	down.Store(true)
	for name, want := range map[string]string{"printer": "", "go.dev": "", "api": guestAddr} {
		if got := addressOf(t, server, name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	down.Store(false)
	if got := addressOf(t, server, "api"); got != outside {
		t.Errorf("api is %q after the name server has learned it, want %s", got, outside)
	}
	scope.Internal = true
	if got := addressOf(t, serve(t, s, scope), "api"); got != guestAddr {
		t.Errorf("on internal networks api is %q, want %s", got, guestAddr)
	}
}

// A guest is not on the ingress network, and has the ports from its manager.
func TestSRVOnGuests(t *testing.T) {
	store, scope := guestWorld()
	publishWith(store, "id-back_net", func(snap *directory.Snapshot) {
		snap.ServicePorts = map[string][]directory.Port{"kafka": {{Name: "broker", Target: 9092}}}
	})
	server := serve(t, New(Config{Store: store}), scope)
	for name, want := range map[string]int{"_9092._tcp.kafka": 1, "_broker._tcp.tasks.queue": 1, "_9092._udp.kafka": 0} {
		if got := exchange(t, "udp", server, question(name, dns.TypeSRV)); len(got.Answer) != want {
			t.Errorf("%s: got %v, want %d records", name, got, want)
		}
	}
}

func TestOutranked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{})
		for i, step := range []struct {
			name, addr string
			err        error
			want       bool
			lasts      time.Duration // in TTLs
		}{
			{"db", "", io.EOF, false, 1},
			{"DB.", outside, nil, true, 1},
			{"db", "", io.EOF, true, 1}, // the last verdict
			{"db", "", &net.DNSError{IsTimeout: true}, true, silentFactor},
			{"db", "127.0.1.1", nil, false, 1},
			{"db.corp", "", io.EOF, true, 1},
			{"db.corp", "", &net.DNSError{IsNotFound: true}, false, 1},
		} {
			asked := 0
			for range 2 {
				got := s.Outranked(t.Context(), step.name, func(context.Context, string, string) (addrs []netip.Addr, _ error) {
					if asked++; step.addr != "" {
						addrs = append(addrs, addr(step.addr))
					}
					return addrs, step.err
				})
				if got != step.want || asked != 1 {
					t.Errorf("step %d: %t after %d lookups", i, got, asked)
				}
				time.Sleep(step.lasts * s.verdictTTL / 2)
			}
		}
	})
}

func TestVerdictsAreLimited(t *testing.T) {
	var v verdicts
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if !v.outside(ended, "db", time.Hour, func(context.Context) finding { return absent }) || len(v.byName) > 0 {
		t.Error("a search that was given up counts")
	}
	for i := range 2 * maxVerdicts {
		v.store(fmt.Sprint(i), verdict{})
	}
	if len(v.byName) != maxVerdicts {
		t.Errorf("%d verdicts", len(v.byName))
	}
}

func TestGuestBesideAnEngine(t *testing.T) {
	store, scope := guestWorld("db", "app")
	if got := addressOf(t, serve(t, New(Config{Store: store}), scope), "db"); got != guestAddr {
		t.Errorf("without name servers db is %q", got)
	}
	engine := upstream(t, func(q *dns.Msg) *dns.Msg {
		m := answerA(q, outside)
		if q.Question[0].Qtype == dns.TypeNS {
			rr, _ := dns.NewRR("app. NS ns.test.")
			m.Answer = []dns.RR{rr}
		} else if q.Question[0].Name != "db." {
			m.Answer = nil
		}
		return m
	})
	udp, tcp := sockets(t)
	tcp.Close()
	scope.Inside = &Inside{Conn: udp, Servers: engine.list()}
	server := serve(t, New(Config{Store: store}), scope)
	for range 2 { // the second time with verdicts
		ns := brief(exchange(t, "udp", server, question("app", dns.TypeNS)))
		if db, app := addressOf(t, server, "db"), addressOf(t, server, "app"); db != outside || app != guestAddr || ns != "NOERROR ns.test." {
			t.Errorf("db is %q; app is %q, and its name server %q", db, app, ns)
		}
	}
}

func TestSearchAmongSilentNameServers(t *testing.T) {
	dead := deadUpstream(t)
	c := New(Config{Upstreams: func() []netip.AddrPort { return []netip.AddrPort{dead} }}).client(Scope{})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for want, ctx := range []context.Context{ended, t.Context()} { // a search that was given up blames no server
		if got := c.searchOutside(ctx, "db"); got != silent || c.allDown() != (want == 1) {
			t.Errorf("finding %d; the server is down: %t", got, c.allDown())
		}
	}
}
