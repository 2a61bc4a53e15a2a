package resolver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

const outside = "192.0.2.80"

func TestForward(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, outside) })
	s := New(Config{Store: world(), Upstreams: up.list})
	server := serve(t, s, both)
	for _, network := range []string{"udp", "tcp"} {
		for _, name := range []string{"Example.COM", "single"} {
			q := question(name, dns.TypeA)
			got := exchange(t, network, server, q)
			if !slices.Equal(addresses(got), []string{outside}) || got.Question[0].Name != dns.Fqdn(name) || !got.RecursionAvailable {
				t.Errorf("%s over %s: got %v", name, network, got)
			}
			if got.Answer[0].Header().Ttl != 300 {
				t.Errorf("TTL of the upstream's answer became %d, want 300", got.Answer[0].Header().Ttl)
			}
		}
	}
	for _, a := range up.queries() {
		if a.network != "udp" || !a.msg.RecursionDesired {
			t.Errorf("upstream got a query over %s: %v", a.network, a.msg)
		}
	}
	// Queries for the swarm's own names are not forwarded.
	n := len(up.queries())
	for _, name := range []string{"my-test", "tasks.rr", "my-test.ngx_net"} {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeMX} {
			exchange(t, "udp", server, question(name, qtype))
		}
	}
	if got := len(up.queries()); got != n {
		t.Errorf("upstream got %d queries for the swarm's names, want none", got-n)
	}
	if st := s.Stats(); st.Forwarded != 4 || st.Local != 9 || st.Queries != 13 || st.TCP != 2 || st.Failed != 0 {
		t.Errorf("unexpected counters: %+v", st)
	}
}

// Each query to an upstream has a new ID and source port.
func TestForwardIsHardToGuess(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, outside) })
	server := serve(t, New(Config{Store: world(), Upstreams: up.list}), both)
	const n = 32
	q := question("example.com", dns.TypeA)
	for range n {
		exchange(t, "udp", server, q) // with the same ID
	}
	ids, ports := make(map[uint16]bool), make(map[uint16]bool)
	for _, a := range up.queries() {
		ids[a.msg.Id] = true
		ports[a.from.Port()] = true
	}
	if len(ids) < n-2 || len(ports) < n/2 {
		t.Errorf("%d queries had %d IDs and %d ports, want a new one each", n, len(ids), len(ports))
	}
}

func TestUpstreamCodes(t *testing.T) {
	for _, tc := range []struct {
		first  int // response code of the first upstream
		second bool
		want   int
	}{
		{dns.RcodeNameError, false, dns.RcodeNameError},
		{dns.RcodeNotImplemented, true, dns.RcodeSuccess},
		{dns.RcodeFormatError, true, dns.RcodeSuccess},
		{dns.RcodeServerFailure, true, dns.RcodeSuccess},
		{dns.RcodeRefused, true, dns.RcodeSuccess},
	} {
		first := upstream(t, func(q *dns.Msg) *dns.Msg { return new(dns.Msg).SetRcode(q, tc.first) })
		second := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, outside) })
		list := func() []netip.AddrPort { return []netip.AddrPort{first.addr, second.addr} }
		s := New(Config{Store: world(), Upstreams: list})
		server := serve(t, s, both)
		got := exchange(t, "udp", server, question("example.com", dns.TypeA))
		if got.Rcode != tc.want || len(second.queries()) > 0 != tc.second {
			t.Errorf("first upstream answers %s: got %v", dns.RcodeToString[tc.first], got)
		}
		// An upstream that answers with an error is not down: it is asked first
		// again.
		exchange(t, "udp", server, question("example.com", dns.TypeA))
		if len(first.queries()) != 2 || s.Stats().Silent != 0 {
			t.Errorf("first upstream answers %s: it got %d queries, want 2", dns.RcodeToString[tc.first], len(first.queries()))
		}
	}
}

// A lost query is repeated.
func TestLostQuery(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	n := 0
	up := upstream(t, func(q *dns.Msg) *dns.Msg {
		mu.Lock()
		defer mu.Unlock()
		if n++; n == 1 {
			return nil
		}
		return answerA(q, outside)
	})
	s := New(Config{Store: world(), Upstreams: up.list})
	server := serve(t, s, both)
	if got := exchange(t, "udp", server, question("example.com", dns.TypeA)); !slices.Equal(addresses(got), []string{outside}) {
		t.Errorf("got %v, want the upstream's address", got)
	}
	isProbe := func(a asked) bool { return a.msg.Question[0].Name == "localhost." }
	if q := slices.DeleteFunc(up.queries(), isProbe); len(q) != 2 || q[0].msg.Id != q[1].msg.Id {
		t.Errorf("upstream got %d queries, want 2 with the same ID", len(q))
	}
}

// Answers that do not match the query are ignored, and a later valid one is
// accepted.
func TestLyingUpstream(t *testing.T) {
	lies := map[string]func(m *dns.Msg){
		"id":       func(m *dns.Msg) { m.Id++ },
		"question": func(m *dns.Msg) { m.Question[0].Name = "evil.example." },
		"type":     func(m *dns.Msg) { m.Question[0].Qtype = dns.TypeAAAA },
		"class":    func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS },
		"query":    func(m *dns.Msg) { m.Response = false },
		"opcode":   func(m *dns.Msg) { m.Opcode = dns.OpcodeNotify },
		"none":     func(m *dns.Msg) { m.Question = nil },
		"two":      func(m *dns.Msg) { m.Question = append(m.Question, m.Question[0]) },
	}
	for name, lie := range lies {
		up := rawUpstream(t, func(w dns.ResponseWriter, q *dns.Msg) {
			m := answerA(q.Copy(), "203.0.113.66")
			lie(m)
			_ = w.WriteMsg(m)
			_, _ = w.Write([]byte{1, 2, 3})
			_ = w.WriteMsg(answerA(q, outside))
		})
		s := New(Config{Store: world(), Upstreams: up.list})
		server := serve(t, s, both)
		if got := exchange(t, "udp", server, question("example.com", dns.TypeA)); !slices.Equal(addresses(got), []string{outside}) {
			t.Errorf("%s: got %v", name, got)
		}
		if st := s.Stats(); st.Bogus != 2 {
			t.Errorf("%s: counters %+v, want 2 wrong answers", name, st)
		}
	}
}

// When too many wrong answers arrive for a query, it is repeated over TCP.
func TestGuessedAnswers(t *testing.T) {
	up := rawUpstream(t, func(w dns.ResponseWriter, q *dns.Msg) {
		if w.LocalAddr().Network() == "tcp" {
			_ = w.WriteMsg(answerA(q, outside))
			return
		}
		for range 2 * maxBogus {
			m := answerA(q, "203.0.113.66")
			m.Id++
			_ = w.WriteMsg(m)
		}
	})
	server := serve(t, New(Config{Store: world(), Upstreams: up.list}), both)
	if got := exchange(t, "udp", server, question("example.com", dns.TypeA)); !slices.Equal(addresses(got), []string{outside}) {
		t.Errorf("got %v, want the upstream's address", got)
	}
}

// A truncated answer is requested again over TCP, and truncated again for a client
// that uses UDP.
func TestTruncatingUpstream(t *testing.T) {
	const n = 100
	up := rawUpstream(t, func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		for i := range n {
			m.Answer = append(m.Answer, answerA(q, fmt.Sprintf("192.0.2.%d", i)).Answer...)
		}
		if w.LocalAddr().Network() == "udp" {
			m.Truncate(dns.MinMsgSize)
		}
		_ = w.WriteMsg(m)
	})
	server := serve(t, New(Config{Store: world(), Upstreams: up.list}), both)
	if got := exchange(t, "tcp", server, question("example.com", dns.TypeA)); len(got.Answer) != n || got.Truncated {
		t.Errorf("over TCP: %d addresses, truncated %v, want all", len(got.Answer), got.Truncated)
	}
	got := exchange(t, "udp", server, question("example.com", dns.TypeA))
	got.Compress = true
	if got.Len() > dns.MinMsgSize || !got.Truncated || len(got.Answer) == 0 {
		t.Errorf("over UDP: %d bytes, truncated %v, want a truncated answer", got.Len(), got.Truncated)
	}
	q := question("example.com", dns.TypeA)
	q.SetEdns0(4096, false)
	if got := exchange(t, "udp", server, q); len(got.Answer) != n || got.Truncated {
		t.Errorf("over UDP with EDNS: %d addresses, truncated %v, want all", len(got.Answer), got.Truncated)
	}
}

// If a server ignores the size limit over UDP, the query is repeated over TCP.
func TestOversizedAnswer(t *testing.T) {
	const n = 400
	up := rawUpstream(t, func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		for i := range n {
			m.Answer = append(m.Answer, answerA(q, fmt.Sprintf("192.0.%d.%d", i>>8, i&0xff)).Answer...)
		}
		_ = w.WriteMsg(m)
	})
	server := serve(t, New(Config{Store: world(), Upstreams: up.list}), both)
	if got := exchange(t, "tcp", server, question("example.com", dns.TypeA)); len(got.Answer) != n || got.Truncated {
		t.Errorf("%d addresses, truncated %v, want all", len(got.Answer), got.Truncated)
	}
}

// EDNS options apply to one hop: the upstream gets our buffer size and the client's
// DO bit.
func TestForwardEDNS(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg {
		m := answerA(q, outside)
		if q.IsEdns0() != nil {
			m.SetEdns0(999, true)
		}
		return m
	})
	server := serve(t, New(Config{Store: world(), Upstreams: up.list}), both)
	q := question("example.com", dns.TypeA)
	q.CheckingDisabled = true
	q.SetEdns0(4000, true)
	q.IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: "0011223344556677"}}
	got := exchange(t, "udp", server, q)
	if opt := got.IsEdns0(); opt == nil || opt.UDPSize() != ednsSize || !opt.Do() || len(got.Extra) != 1 {
		t.Errorf("got %v, want EDNS with the resolver's size and DO", got)
	}
	seen := up.queries()[0].msg
	if opt := seen.IsEdns0(); opt == nil || opt.UDPSize() != ednsSize || !opt.Do() || len(opt.Option) != 0 || !seen.CheckingDisabled {
		t.Errorf("upstream got %v, want EDNS with the resolver's size and DO", seen)
	}
	plain := exchange(t, "udp", server, question("example.com", dns.TypeA))
	if plain.IsEdns0() != nil || up.queries()[1].msg.IsEdns0() != nil {
		t.Errorf("client without EDNS, or its query, got EDNS: %v", plain)
	}
}

func TestInternalAsksNobody(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, outside) })
	scope := both
	scope.Internal = true
	server := serve(t, New(Config{Store: world(), Upstreams: up.list}), scope)
	for _, name := range []string{"example.com", "single", "8.8.8.8.in-addr.arpa", "_http._tcp.example.com"} {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeTXT, dns.TypePTR, dns.TypeSRV} {
			if got := exchange(t, "udp", server, question(name, qtype)); got.Rcode != dns.RcodeServerFailure {
				t.Errorf("%s: got %v", name, got)
			}
		}
	}
	if got := addresses(exchange(t, "udp", server, question("my-test", dns.TypeA))); len(got) != 1 {
		t.Errorf("my-test: %v", got)
	}
	if n := len(up.queries()); n != 0 {
		t.Errorf("%d queries of an internal network were forwarded, want none", n)
	}
}

// A client with its own ndots searches by itself, and at last asks for the name as it is.
func TestNdots(t *testing.T) {
	up := zone(t, "single.", "example.com.", "single.corp.example.")
	scope := both
	scope.NdotsSet, scope.Search = true, []string{"corp.example"}
	server := serve(t, New(Config{Store: world(), Upstreams: up.list}), scope)
	for _, name := range []string{"my-test", "single", "example.com"} {
		if got := exchange(t, "udp", server, question(name, dns.TypeA)); len(got.Answer) != 1 {
			t.Errorf("%s: %v", name, got)
		}
	}
}

// The host's resolv.conf may name the resolver's own address.
func TestOwnAddressIsNoUpstream(t *testing.T) {
	var own netip.AddrPort
	s := New(Config{Store: world(), Upstreams: func() []netip.AddrPort { return []netip.AddrPort{own} }})
	udp, tcp := sockets(t)
	own = udp.LocalAddr().(*net.UDPAddr).AddrPort()
	server := serveOn(t, s, Scope{All: true}, udp, tcp)
	if got := exchange(t, "udp", server, question("example.com", dns.TypeA)); got.Rcode != dns.RcodeServerFailure {
		t.Errorf("got %v, want SERVFAIL", got)
	}
	if st := s.Stats(); st.Queries != 1 {
		t.Errorf("the resolver sent a query to itself: %+v", st)
	}
	c := &client{own: netip.MustParseAddrPort("[::]:53")}
	for a, want := range map[string]bool{"127.0.0.1:53": true, "127.0.0.53:53": true, "127.0.0.1:54": false, "192.0.2.1:53": false, "[::1]:53": true} {
		if c.isOwn(netip.MustParseAddrPort(a)) != want {
			t.Errorf("isOwn(%s) = %v", a, !want)
		}
	}
}

func TestNoUpstreams(t *testing.T) {
	server := serve(t, New(Config{Store: world()}), both)
	if got := exchange(t, "udp", server, question("example.com", dns.TypeA)); got.Rcode != dns.RcodeServerFailure {
		t.Errorf("got %v, want SERVFAIL", got)
	}
	// A resolv.conf without a server means localhost.
	c := New(Config{Upstreams: func() []netip.AddrPort { return nil }}).client(both)
	if got := c.nameServers(c.options()); len(got) != 1 || got[0].addr.String() != "127.0.0.1:53" || !c.hasNoServers() {
		t.Errorf("the servers are %v", got)
	}
}

// Serve ends at once, even with pending queries and open connections.
func TestServeEnds(t *testing.T) {
	up := upstream(t, func(*dns.Msg) *dns.Msg { return nil })
	s := New(Config{Store: world(), Upstreams: up.list, Timeout: testTimeout})
	udp, tcp := sockets(t)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, both, udp, tcp) }()
	conn, err := net.Dial("tcp", tcp.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	co := &dns.Conn{Conn: conn}
	_ = co.WriteMsg(question("example.com", dns.TypeA))
	u, err := net.Dial("udp", udp.LocalAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	_ = (&dns.Conn{Conn: u}).WriteMsg(question("example.com", dns.TypeA))
	eventually.Within(testTimeout).True(t, "two questions in flight", func() bool { return s.Stats().InFlight == 2 })

	start := time.Now()
	cancel()
	if err := <-done; err != nil {
		t.Errorf("Serve: %v", err)
	}
	if took := time.Since(start); took > testTimeout/2 {
		t.Errorf("Serve took %v to end", took)
	}
	if _, err := udp.WriteTo([]byte{0}, udp.LocalAddr()); err == nil || !strings.Contains(err.Error(), "closed") {
		t.Errorf("socket is still open: %v", err)
	}
}

// If a socket fails permanently, Serve returns the error.
func TestServeReportsBrokenSocket(t *testing.T) {
	udp, tcp := sockets(t)
	udp.Close()
	if err := New(Config{Store: directory.NewStore()}).Serve(t.Context(), both, udp, tcp); err == nil {
		t.Error("Serve returned no error for a closed socket")
	}
}

func TestFlagsAndSectionsAreRelayed(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg {
		m := answerA(q, outside)
		m.Ns, m.Extra = m.Answer, m.Answer
		m.AuthenticatedData = q.AuthenticatedData && q.CheckingDisabled && q.RecursionDesired && q.IsEdns0() != nil && q.IsEdns0().Do()
		return m.SetEdns0(4000, false)
	})
	answered := make(chan string, 2)
	server := serve(t, New(Config{Store: world(), Upstreams: up.list}), Scope{
		Answered: func(name string, addrs []netip.Addr) { answered <- fmt.Sprint(name, addrs) },
	})
	q := question("A.test", dns.TypeA).SetEdns0(4000, true)
	q.AuthenticatedData, q.CheckingDisabled = true, true
	for _, network := range []string{"udp", "tcp"} {
		m := exchange(t, network, server, q)
		if opt := m.IsEdns0(); !m.AuthenticatedData || !m.RecursionAvailable || len(m.Ns) != 1 || len(m.Extra) != 2 || !opt.Do() || opt.UDPSize() != ednsSize {
			t.Errorf("%s: %v", network, m)
		}
		if len(answered) != 1 || <-answered != "a.test["+outside+"]" {
			t.Errorf("%s: the scope is not told the answer", network)
		}
	}
}

func TestWildcardOwnsAllAddressesOfTheMachine(t *testing.T) {
	c := &client{own: netip.MustParseAddrPort("0.0.0.0:53")}
	want := map[netip.Addr]bool{addr("127.0.0.53"): true, addr("0.0.0.0"): true, addr(outside): false}
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		want[netip.MustParsePrefix(a.String()).Addr()] = true
	}
	for a, own := range want {
		if c.isOwn(netip.AddrPortFrom(a, 53)) != own {
			t.Errorf("%v is its own: %t", a, !own)
		}
	}
}

func TestBadAnswersOverTCP(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a finalizer would close the connection
	s := New(Config{})
	ask, _ := parsed(t, s.client(both), question("a.test", dns.TypeA)).forUpstream(false)
	udp, tcp := sockets(t)
	defer udp.Close()
	defer tcp.Close()
	ns := &nameServer{addr: serving.AddrPort(tcp.Addr()), dial: dialFromHost, stats: &s.stats}
	for answer, want := range map[string]error{"\x00\x02x": io.ErrUnexpectedEOF, "\x00\x01x": errBogus, "": net.ErrClosed} {
		ctx, cancel := context.WithCancel(t.Context())
		var server sync.WaitGroup
		server.Go(func() {
			conn, _ := tcp.Accept()
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(testTimeout))
			if readFrame(conn, make([]byte, maxQuery)); answer == "" {
				cancel()
			} else {
				io.WriteString(conn, answer)
				conn.(*net.TCPConn).CloseWrite()
			}
			if _, err := io.ReadAll(conn); err != nil {
				t.Errorf("%q: the connection is not closed: %v", answer, err)
			}
		})
		if _, err := ns.overTCP(ctx, ask); !errors.Is(err, want) {
			t.Errorf("%q: %v, want %v", answer, err, want)
		}
		server.Wait()
		cancel()
		if _, err := ns.overTCP(ctx, ask); !errors.Is(err, context.Canceled) {
			t.Errorf("after the end: %v", err)
		}
	}
	if n := s.Stats().Bogus; n != 1 {
		t.Errorf("%d bogus answers", n)
	}
}

// A short name is not asked as it is if the name servers are silent, or if it is listed only in a search domain.
func TestSearchEndsEarly(t *testing.T) {
	dead, up := deadUpstream(t), zone(t)
	scope := Scope{Search: []string{"a.test", "b.test"}}
	s := New(Config{Store: world(), Upstreams: func() []netip.AddrPort { return []netip.AddrPort{dead} }})
	if got := brief(exchange(t, "tcp", serve(t, s, scope), question("db", dns.TypeA))); got != "SERVFAIL" || s.Stats().Failed != 1 || s.Stats().Silent != 1 {
		t.Errorf("%s, %+v", got, s.Stats())
	}
	scope.Guard = &listGuard{names: []string{"db.b.test"}}
	got := brief(exchange(t, "udp", serve(t, New(Config{Store: world(), Upstreams: up.list}), scope), question("db", dns.TypeA)))
	if got != "NXDOMAIN" || slices.ContainsFunc(up.queries(), func(a asked) bool { return a.msg.Question[0].Name != "db.b.test." }) {
		t.Errorf("%s after %v", got, up.queries())
	}
}

// A question that has waited for a young network meets the same rules as others.
func TestRulesAfterWaiting(t *testing.T) {
	for want, scope := range map[string]Scope{"SERVFAIL": {Internal: true}, "NXDOMAIN": {Guard: new(listGuard)}} {
		up := zone(t, "db.")
		c := New(Config{Store: world(), Upstreams: up.list}).client(scope)
		if got := brief(c.resolve(t.Context(), parsed(t, c, question("db", dns.TypeA)))); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

func TestSecondTryWithoutEDNSIsLost(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg {
		if q.IsEdns0() == nil {
			return nil
		}
		return new(dns.Msg).SetRcode(q, dns.RcodeFormatError)
	})
	s := New(Config{})
	q := parsed(t, s.client(both), question("a.test", dns.TypeA).SetEdns0(ednsSize, false))
	ns := &nameServer{addr: up.addr, dial: dialFromHost, timeout: 60 * time.Millisecond, health: new(health), stats: &s.stats}
	if answer, err := ns.exchange(t.Context(), q); err == nil || errors.Is(err, errNoAnswer) {
		t.Errorf("%v, %v; want the server to count as silent", answer, err)
	}
	if _, err := ns.exchangeOnce(t.Context(), q, false); err != context.DeadlineExceeded {
		t.Errorf("after the last repeat: %v", err)
	}
}
