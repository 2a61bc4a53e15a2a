package resolver

import (
	"net"
	"net/netip"
	"sync"
	"syscall"
	"testing"

	"github.com/miekg/dns"
)

// A fakeUpstream is a name server on loopback with answers made by a test.
type fakeUpstream struct {
	addr netip.AddrPort

	mu    sync.Mutex
	asked []asked
}

// An asked is a received query.
type asked struct {
	msg     *dns.Msg
	network string
	from    netip.AddrPort
}

// list returns the server's address for Config.Upstreams.
func (u *fakeUpstream) list() []netip.AddrPort { return []netip.AddrPort{u.addr} }

func (u *fakeUpstream) queries() []asked {
	u.mu.Lock()
	defer u.mu.Unlock()
	return append([]asked(nil), u.asked...)
}

// upstream starts a name server for UDP and TCP. It sends the result of answer, or
// no answer if that is nil.
func upstream(t testing.TB, answer func(q *dns.Msg) *dns.Msg) *fakeUpstream {
	t.Helper()
	return rawUpstream(t, func(w dns.ResponseWriter, q *dns.Msg) {
		if m := answer(q); m != nil {
			_ = w.WriteMsg(m)
		}
	})
}

// rawUpstream starts a name server that passes queries to handle.
func rawUpstream(t testing.TB, handle dns.HandlerFunc) *fakeUpstream {
	t.Helper()
	udp, tcp := sockets(t)
	u := &fakeUpstream{addr: udp.LocalAddr().(*net.UDPAddr).AddrPort()}
	record := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		u.mu.Lock()
		u.asked = append(u.asked, asked{q.Copy(), w.LocalAddr().Network(), netip.MustParseAddrPort(w.RemoteAddr().String())})
		u.mu.Unlock()
		handle(w, q)
	})
	for _, srv := range []*dns.Server{{PacketConn: udp, Handler: record}, {Listener: tcp, Handler: record}} {
		started, done := make(chan struct{}), make(chan error, 1)
		srv.NotifyStartedFunc = func() { close(started) }
		go func() { done <- srv.ActivateAndServe() }()
		<-started
		t.Cleanup(func() {
			_ = srv.Shutdown()
			<-done
		})
	}
	return u
}

// deadUpstream returns an address without a server. Its socket keeps other tests from getting the port. It is
// connected to itself, so the kernel refuses all other senders.
func deadUpstream(t testing.TB) netip.AddrPort {
	t.Helper()
	udp, tcp := sockets(t)
	tcp.Close()
	t.Cleanup(func() { udp.Close() })
	a := udp.LocalAddr().(*net.UDPAddr).AddrPort()
	raw, err := udp.(*net.UDPConn).SyscallConn()
	if err == nil {
		raw.Control(func(fd uintptr) {
			err = syscall.Connect(int(fd), &syscall.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())})
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// answerA returns an answer to q with one address.
func answerA(q *dns.Msg, a string) *dns.Msg {
	m := new(dns.Msg).SetReply(q)
	m.RecursionAvailable = true
	if q.Question[0].Qtype == dns.TypeA {
		m.Answer = []dns.RR{&dns.A{
			Hdr: dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 300},
			A:   net.ParseIP(a),
		}}
	}
	return m
}
