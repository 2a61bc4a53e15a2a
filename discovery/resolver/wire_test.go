package resolver

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// raw sends bytes over UDP and returns the answer. It returns nil if a valid query
// that is sent right after them is answered first.
func raw(t *testing.T, server string, packet []byte) []byte {
	t.Helper()
	conn, err := net.Dial("udp", server)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(testTimeout))
	after := question("my-test", dns.TypeA)
	after.Id = 0xfefe
	wire, err := after.Pack()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range [][]byte{packet, wire} {
		if _, err := conn.Write(p); err != nil {
			t.Fatal(err)
		}
	}
	buf := make([]byte, dns.MaxMsgSize)
	n, err := conn.Read(buf)
	if err != nil {
		t.Fatal(err)
	}
	if binary.BigEndian.Uint16(buf) == after.Id {
		return nil
	}
	return buf[:n]
}

func mustPack(t testing.TB, m *dns.Msg) []byte {
	t.Helper()
	wire, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return wire
}

func TestRefusals(t *testing.T) {
	s := New(Config{Store: world(), Upstreams: nil})
	server := serve(t, s, both)
	edit := func(f func(m *dns.Msg)) []byte {
		m := question("my-test", dns.TypeA)
		m.Id = 0x1234
		f(m)
		return mustPack(t, m)
	}
	const silence = -1
	for _, tc := range []struct {
		name   string
		packet []byte
		want   int
	}{
		{"nothing", nil, silence},
		{"short", []byte{0x12, 0x34, 0, 0, 0, 1, 0, 0, 0, 0, 0}, silence},
		{"an answer", edit(func(m *dns.Msg) { m.Response = true }), silence},
		{"header alone", []byte{0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0}, dns.RcodeFormatError},
		{"no question", edit(func(m *dns.Msg) { m.Question = nil }), dns.RcodeFormatError},
		{"two questions", edit(func(m *dns.Msg) { m.Question = append(m.Question, m.Question[0]) }), dns.RcodeFormatError},
		{"cut", edit(func(*dns.Msg) {})[:20], dns.RcodeFormatError},
		{"name that points at itself", append([]byte{0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0}, 0xc0, 12, 0, 1, 0, 1), dns.RcodeFormatError},
		{"status", edit(func(m *dns.Msg) { m.Opcode = dns.OpcodeStatus }), dns.RcodeNotImplemented},
		{"update", edit(func(m *dns.Msg) { m.Opcode = dns.OpcodeUpdate }), dns.RcodeNotImplemented},
		{"notify", edit(func(m *dns.Msg) { m.Opcode = dns.OpcodeNotify }), dns.RcodeNotImplemented},
		{"class CH", edit(func(m *dns.Msg) {
			m.SetQuestion("version.bind.", dns.TypeTXT)
			m.Id = 0x1234
			m.Question[0].Qclass = dns.ClassCHAOS
		}), dns.RcodeRefused},
		{"class ANY", edit(func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassANY }), dns.RcodeRefused},
		{"AXFR", edit(func(m *dns.Msg) { m.Question[0].Qtype = dns.TypeAXFR }), dns.RcodeRefused},
		{"OPT as a type", edit(func(m *dns.Msg) { m.Question[0].Qtype = dns.TypeOPT }), dns.RcodeFormatError},
		{"two OPTs", edit(func(m *dns.Msg) { m.SetEdns0(4096, false).SetEdns0(4096, false) }), dns.RcodeFormatError},
		{"EDNS 1", edit(func(m *dns.Msg) { m.SetEdns0(4096, false).IsEdns0().SetVersion(1) }), dns.RcodeBadVers},
		{"unknown EDNS option", edit(func(m *dns.Msg) {
			m.SetEdns0(4096, false).IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_LOCAL{Code: 65001, Data: []byte("x")}}
		}), dns.RcodeSuccess},
	} {
		got := raw(t, server, tc.packet)
		if tc.want == silence || got == nil {
			if got != nil || tc.want != silence {
				t.Errorf("%s: got answer %x", tc.name, got)
			}
			continue
		}
		m := new(dns.Msg)
		if err := m.Unpack(got); err != nil {
			t.Errorf("%s: %v", tc.name, err)
		} else if m.Rcode != tc.want || m.Id != 0x1234 || !m.Response {
			t.Errorf("%s: got %v, want %s", tc.name, m, dns.RcodeToString[tc.want])
		}
	}
	eventually.NoError(t, "the counters include each query once", func() error { // the last query may still be in progress
		if st := s.Stats(); st.Queries != st.Local+st.Forwarded+st.Refused+st.Malformed {
			return fmt.Errorf("%+v", st)
		}
		return nil
	})
}

// An invalid message over TCP ends the connection or gets an error code. One that
// is too long ends it.
func TestBadFrames(t *testing.T) {
	server := serve(t, New(Config{Store: world()}), both)
	for name, frame := range map[string][]byte{
		"too long": {0xff, 0xff, 1, 2, 3},
		"empty":    {0, 0},
		"short":    {0, 3, 1, 2, 3},
		"answer":   {0, 12, 1, 2, 0x80, 0, 0, 1, 0, 0, 0, 0, 0, 0},
	} {
		conn, err := net.Dial("tcp", server)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(testTimeout))
		if _, err := conn.Write(frame); err != nil {
			t.Fatal(err)
		}
		if n, err := conn.Read(make([]byte, 1)); n != 0 || isTimeout(err) {
			t.Errorf("%s: received %d bytes, error %v, want the connection closed", name, n, err)
		}
	}
}

// Several queries on one connection are answered in order.
func TestPipelining(t *testing.T) {
	server := serve(t, New(Config{Store: world()}), both)
	conn, err := net.Dial("tcp", server)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(testTimeout))
	co := &dns.Conn{Conn: conn}
	var ids []uint16
	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeA} {
		q := question("my-test", qtype)
		ids = append(ids, q.Id)
		if err := co.WriteMsg(q); err != nil {
			t.Fatal(err)
		}
	}
	for _, id := range ids {
		if m, err := co.ReadMsg(); err != nil || m.Id != id || m.Rcode != dns.RcodeSuccess {
			t.Fatalf("got %v, error %v, want the answers in order", m, err)
		}
	}
}

// Connections beyond the limit wait until another one ends.
func TestConnectionCap(t *testing.T) {
	server := serve(t, New(Config{Store: world(), Connections: 2}), both)
	var held []net.Conn
	for range 2 {
		conn, err := net.Dial("tcp", server)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		co := &dns.Conn{Conn: conn}
		_ = co.WriteMsg(question("my-test", dns.TypeA))
		if _, err := co.ReadMsg(); err != nil {
			t.Fatal(err)
		}
		held = append(held, conn)
	}
	third, err := net.Dial("tcp", server)
	if err != nil {
		t.Fatal(err)
	}
	defer third.Close()
	co := &dns.Conn{Conn: third}
	_ = co.WriteMsg(question("my-test", dns.TypeA))
	_ = third.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if m, err := co.ReadMsg(); err == nil {
		t.Fatalf("connection beyond the limit was answered: %v", m)
	}
	held[0].Close()
	_ = third.SetReadDeadline(time.Now().Add(testTimeout))
	if m, err := co.ReadMsg(); err != nil || len(m.Answer) != 1 {
		t.Errorf("after another connection ended: %v, error %v", m, err)
	}
}

// crowd returns the network of a dnsrr service with n tasks.
func crowd(n int) *directory.Store {
	s := directory.NewStore()
	var eps []*directory.Endpoint
	for i := range n {
		eps = append(eps, task("crowd", "", i, fmt.Sprintf("10.%d.%d.%d", 10+i>>16, i>>8&0xff, i&0xff)))
	}
	network(s, "ngx_net", "10.0.0.0/8", 1, eps...)
	return s
}

// Answers are truncated to the client's buffer size, with complete records and the
// TC bit.
func TestTruncation(t *testing.T) {
	const tasks = 400
	server := serve(t, New(Config{Store: crowd(tasks)}), both)
	for _, tc := range []struct {
		edns uint16 // 0: none
		most int    // bytes
	}{{0, 512}, {100, 512}, {512, 512}, {1232, 1232}, {4096, 4096}, {65535, maxUDPSize}} {
		q := question("crowd", dns.TypeA)
		if tc.edns > 0 {
			q.SetEdns0(tc.edns, false)
		}
		got := raw(t, server, mustPack(t, q))
		m := new(dns.Msg)
		if err := m.Unpack(got); err != nil {
			t.Fatal(err)
		}
		// Records have 16 bytes each, and the header takes the space of a few.
		if len(got) > tc.most || !m.Truncated || len(m.Answer) < (tc.most-64)/16 || m.IsEdns0() != nil != (tc.edns > 0) {
			t.Errorf("EDNS size %d: answer of %d bytes, %d records, truncated %v", tc.edns, len(got), len(m.Answer), m.Truncated)
		}
	}
	q := question("crowd", dns.TypeA)
	q.SetEdns0(4096, true)
	if m := exchange(t, "tcp", server, q); len(m.Answer) != tasks || m.Truncated || !m.IsEdns0().Do() {
		t.Errorf("over TCP: %d records, truncated %v, want all", len(m.Answer), m.Truncated)
	}
}

// Answers that exceed a TCP message are truncated too, each time to different
// records.
func TestTruncationOverTCP(t *testing.T) {
	server := serve(t, New(Config{Store: crowd(6000)}), both)
	m := exchange(t, "tcp", server, question("tasks.crowd", dns.TypeA))
	if !m.Truncated || len(m.Answer) < 4000 {
		t.Errorf("%d records, truncated %v, want at least 4000 and truncated", len(m.Answer), m.Truncated)
	}
	seen := make(map[string]bool)
	for range 6 {
		for _, a := range addresses(exchange(t, "udp", server, question("tasks.crowd", dns.TypeA))) {
			seen[a] = true
		}
	}
	if len(seen) < 100 {
		t.Errorf("six truncated answers have %d different addresses, want more", len(seen))
	}
	s := exchange(t, "tcp", server, question("_80._tcp.crowd", dns.TypeSRV))
	if s.Rcode != dns.RcodeSuccess {
		t.Errorf("SRV query: %v", s)
	}
}

// Like musl, the test sends queries for A and AAAA from one socket at once. The
// answers arrive in any order, and both must be NOERROR: otherwise musl ignores the
// A record.
func TestParallelAAndAAAA(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, outside) })
	server := serve(t, New(Config{Store: world(), Upstreams: up.list}), both)
	for _, name := range []string{"my-test", "tasks.my-test", "rr", "my-test.ngx_net", "host1-my-test", "example.com"} {
		conn, err := net.Dial("udp", server)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(testTimeout))
		a, aaaa := question(name, dns.TypeA), question(name, dns.TypeAAAA)
		a.Id, aaaa.Id = 1, 2
		for _, q := range []*dns.Msg{a, aaaa} {
			if _, err := conn.Write(mustPack(t, q)); err != nil {
				t.Fatal(err)
			}
		}
		answers := make(map[uint16]int)
		for range 2 {
			buf := make([]byte, dns.MinMsgSize) // the buffer size of musl
			n, err := conn.Read(buf)
			if err != nil {
				t.Fatal(err)
			}
			m := new(dns.Msg)
			if err := m.Unpack(buf[:n]); err != nil || m.Rcode != dns.RcodeSuccess {
				t.Errorf("%s: %v, %v", name, m, err)
			}
			answers[m.Id] = len(m.Answer)
		}
		if answers[1] == 0 || answers[2] != 0 {
			t.Errorf("%s: records by query %v, want one address for A and none for AAAA", name, answers)
		}
	}
}

func TestReadFrame(t *testing.T) {
	r, w := net.Pipe()
	defer r.Close()
	go func() {
		_, _ = w.Write([]byte{0, 3, 'a', 'b', 'c', 0, 5, 'd'})
		w.Close()
	}()
	buf := make([]byte, 8)
	if n, err := readFrame(r, buf); err != nil || string(buf[:n]) != "abc" {
		t.Errorf("readFrame returned %q, error %v", buf[:n], err)
	}
	if _, err := readFrame(r, buf); err != io.ErrUnexpectedEOF {
		t.Errorf("truncated frame: %v, want io.ErrUnexpectedEOF", err)
	}
}

// A scriptedSocket returns these errors and datagrams, and then is closed.
type scriptedSocket struct {
	net.PacketConn
	script []any
}

func (s *scriptedSocket) ReadFrom(b []byte) (int, net.Addr, error) {
	if len(s.script) == 0 {
		return 0, nil, net.ErrClosed
	}
	datagram, _ := s.script[0].([]byte)
	err, _ := s.script[0].(error)
	s.script = s.script[1:]
	return copy(b, datagram), new(net.UDPAddr), err
}

func TestErrorsOfTheSocket(t *testing.T) {
	most := slices.Repeat([]any{syscall.EIO}, maxRetries)
	for name, c := range map[string]struct {
		script            []any
		want              error
		retries, warnings int
	}{
		"lasting":    {slices.Concat(most, most), syscall.EIO, maxRetries, 1},
		"passing":    {slices.Concat(most, []any{[]byte{}}, most), net.ErrClosed, 2 * maxRetries, 2},
		"a shortage": {slices.Repeat([]any{syscall.ENOMEM}, 9*maxRetries), syscall.ENOMEM, 3 * maxRetries, 1}, // until the server ends
	} {
		synctest.Test(t, func(t *testing.T) {
			var logged strings.Builder
			client, began := New(Config{Log: slog.New(slog.NewTextHandler(&logged, nil))}).client(both), time.Now()
			client.udp = &scriptedSocket{script: c.script}
			ctx, cancel := context.WithTimeout(t.Context(), 3*maxRetries*retryDelay+1)
			defer cancel()
			err := client.serveUDP(ctx)
			if retries := int(time.Since(began) / retryDelay); !errors.Is(err, c.want) || retries != c.retries || strings.Count(logged.String(), "WARN") != c.warnings {
				t.Errorf("%s: %v after %d retries; log: %s", name, err, retries, &logged)
			}
		})
	}
}

func TestStalledConnectionEnds(t *testing.T) {
	for _, asksAfter := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			if asksAfter > 0 { // and does not read the answer
				time.AfterFunc(asksAfter, func() { (&dns.Conn{Conn: far}).WriteMsg(question("box", dns.TypeA)) })
			}
			began := time.Now()
			New(Config{Store: world()}).client(both).serveConn(t.Context(), near)
			if _, err := far.Read(nil); err != io.EOF || time.Since(began) != asksAfter+idleTimeout {
				t.Errorf("%v after %v", err, time.Since(began))
			}
		})
	}
}

func TestAnswerThatCannotBeEncoded(t *testing.T) {
	m, got := answerA(question("a.test", dns.TypeA), outside), new(dns.Msg)
	m.Rcode = dns.RcodeBadCookie // needs EDNS
	if err := got.Unpack(pack(m, dns.MinMsgSize, nil)); err != nil || brief(got) != "SERVFAIL" || got.Id != m.Id {
		t.Errorf("%v, %v", got, err)
	}
	m.Question[0].Name = "no final dot"
	if b := pack(m, dns.MinMsgSize, nil); b != nil {
		t.Errorf("%x", b)
	}
}

func TestRefusalRepeatsTheHeader(t *testing.T) {
	m := question("a.test", dns.TypeA)
	m.Opcode = dns.OpcodeUpdate
	want := dns.MsgHdr{Id: m.Id, Response: true, Opcode: m.Opcode, RecursionDesired: true, Rcode: dns.RcodeNotImplemented}
	if _, got := New(Config{}).client(both).read(mustPack(t, m), false); got.MsgHdr != want {
		t.Errorf("%v", got)
	}
}
