package resolver

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testTimeout is the limit for conditions that tests wait for.
const testTimeout = time.Minute

// longTimeout is a Config.Timeout in which even a busy machine sends all repeats of a query.
const longTimeout = 6 * time.Second

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

// task returns an endpoint with a name like that of a service's task: name.slot.id.
func task(service, vip string, slot int, a string) *directory.Endpoint {
	name := fmt.Sprintf("%s.%d.id%d", service, slot, slot)
	ep := &directory.Endpoint{
		ID: "ep-" + a, Name: name, Addr: addr(a),
		ServiceID: "sid-" + service, ServiceName: service,
		TaskAliases: []string{fmt.Sprintf("host%d-%s", slot, service)},
	}
	if vip != "" {
		ep.VIP = addr(vip)
	}
	return ep
}

// network publishes a version of a network with these endpoints.
func network(s *directory.Store, name, subnet string, version uint64, eps ...*directory.Endpoint) {
	snap := &directory.Snapshot{
		Version: version, ID: "id-" + name, Name: name, VNI: 4097,
		Subnets: []directory.Subnet{{Prefix: netip.MustParsePrefix(subnet)}},
		Ingress: name == "ingress",
	}
	for _, ep := range eps {
		snap.Endpoints = snap.Endpoints.With(ep.Addr, ep)
	}
	snap.Services, snap.VIPs = directory.Services(snap.Endpoints)
	s.Publish(snap)
}

// world returns a node's networks, two and ingress:
//
//	ngx_net   my-test (VIP, three tasks, one of them draining), rr (dnsrr, alias
//	          round), box (run by hand), slow (pending), lb-ngx_net
//	other.net my-test with another VIP, only (VIP)
func world() *directory.Store {
	s := directory.NewStore()
	draining := task("my-test", "10.10.0.2", 3, "10.10.0.5")
	draining.Disabled = true
	mine := task("my-test", "10.10.0.2", 1, "10.10.0.3")
	mine.Aliases = []string{"web", "Site"}
	rr1, rr2 := task("rr", "", 1, "10.10.0.11"), task("rr", "", 2, "10.10.0.12")
	rr1.Aliases, rr2.Aliases = []string{"round"}, []string{"round"}
	pending := task("slow", "10.10.0.20", 1, "10.10.0.21")
	pending.Pending = true
	network(s, "ngx_net", "10.10.0.0/16", 7,
		mine, task("my-test", "10.10.0.2", 2, "10.10.0.4"), draining, rr1, rr2, pending,
		&directory.Endpoint{ID: "box", Name: "box", Addr: addr("10.10.0.30"), TaskAliases: []string{"0123456789ab", "b.ox"}},
		&directory.Endpoint{ID: "box6", Name: "box", Addr: addr("fd00::30")},
		&directory.Endpoint{ID: "lb", Name: "lb-ngx_net", Addr: addr("10.10.0.40"), Kind: directory.LoadBalancer},
	)
	network(s, "other.net", "10.20.0.0/16", 8,
		task("my-test", "10.20.0.2", 1, "10.20.0.3"), task("only", "10.20.0.8", 1, "10.20.0.9"))
	published := task("my-test", "10.0.0.2", 1, "10.0.0.3")
	published.Ports = []directory.Port{{Name: "http", Target: 80, Published: 8080}, {Protocol: directory.UDP, Target: 53, Published: 5353}}
	rrPorts := task("rr", "", 1, "10.0.0.4")
	rrPorts.Ports = []directory.Port{{Target: 443, Published: 8443}}
	network(s, "ingress", "10.0.0.0/24", 9, published, rrPorts)
	return s
}

// both is the scope of a sandbox on both networks of world.
var both = Scope{Networks: []string{"id-ingress", "id-ngx_net", "id-other.net"}}

// serve runs the server with this scope on loopback until the test ends, and
// returns its address.
func serve(t testing.TB, s *Server, scope Scope) string {
	t.Helper()
	udp, tcp := sockets(t)
	return serveOn(t, s, scope, udp, tcp)
}

func serveOn(t testing.TB, s *Server, scope Scope, udp net.PacketConn, tcp net.Listener) string {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, scope, udp, tcp) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("Serve: %v", err)
			}
			eventually.Within(testTimeout).True(t, "each query is counted once", func() bool { // other scopes may go on
				st := s.Stats()
				return st.Queries == st.Local+st.Forwarded+st.Refused+st.Malformed
			})
		case <-time.After(testTimeout):
			t.Error("Serve did not return")
		}
	})
	return udp.LocalAddr().String()
}

// sockets returns a UDP and a TCP socket with the same port.
func sockets(t testing.TB) (net.PacketConn, net.Listener) {
	t.Helper()
	for range 20 {
		tcp, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		udp, err := net.ListenPacket("udp", tcp.Addr().String())
		if err == nil {
			return udp, tcp
		}
		tcp.Close() // the port is in use for UDP
	}
	t.Fatal("no port is free for both UDP and TCP")
	return nil, nil
}

// question returns a query for name.
func question(name string, qtype uint16) *dns.Msg {
	return new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype)
}

// exchange sends m over network, and fails the test if there is no answer.
func exchange(t testing.TB, network, server string, m *dns.Msg) *dns.Msg {
	t.Helper()
	client := dns.Client{Net: network, Timeout: testTimeout, UDPSize: dns.MaxMsgSize}
	reply, _, err := client.Exchange(m, server)
	if err != nil {
		t.Fatalf("%s over %s: %v", m.Question[0].Name, network, err)
	}
	return reply
}

// addresses returns the addresses in the answer, sorted.
func addresses(m *dns.Msg) []string {
	out := make([]string, 0, len(m.Answer))
	for _, rr := range m.Answer {
		switch rr := rr.(type) {
		case *dns.A:
			out = append(out, rr.A.String())
		case *dns.AAAA:
			out = append(out, rr.AAAA.String())
		default:
			out = append(out, rr.String())
		}
	}
	slices.Sort(out)
	return out
}

// parsed returns a question as a client of the server has read it.
func parsed(t *testing.T, c *client, m *dns.Msg) *query {
	t.Helper()
	q, refusal := c.read(mustPack(t, m), false)
	if q == nil {
		t.Fatal(refusal)
	}
	return q
}

// brief returns the code of an answer, and the last field of each of its records.
func brief(m *dns.Msg) string {
	words := []string{dns.RcodeToString[m.Rcode]}
	for _, rr := range m.Answer {
		words = append(words, dns.Field(rr, dns.NumField(rr)))
	}
	return strings.Join(words, " ")
}

// Stats are counters since the server was created. Every query counts once in Queries
// and once in one of the fields from Local to Malformed.
type Stats struct {
	Queries uint64 // received, over UDP and TCP
	TCP     uint64 // part of Queries received over TCP

	Local     uint64 // answered from the directory or /etc/hosts
	Forwarded uint64 // forwarded, or delayed until the name was known; answered or not
	Refused   uint64 // beyond the queue, not allowed to be forwarded, or of an unsupported kind
	Malformed uint64 // not a query

	Failed   uint64 // part of Forwarded for which no upstream had an answer
	Silent   uint64 // times that an upstream did not answer in time
	Bogus    uint64 // answers of upstreams that did not match the question
	InFlight int    // forwarded, not queued, and not yet answered
}

// Stats returns the counters. They are read one by one, so sums may be slightly wrong.
func (s *Server) Stats() Stats {
	c := &s.stats
	return Stats{
		Queries: c.queries.Load(), TCP: c.tcp.Load(),
		Local: c.local.Load(), Forwarded: c.forwarded.Load(),
		Refused: c.refused.Load(), Malformed: c.malformed.Load(),
		Failed: c.failed.Load(), Silent: c.silent.Load(), Bogus: c.bogus.Load(),
		InFlight: int(s.inFlight.Load()),
	}
}
