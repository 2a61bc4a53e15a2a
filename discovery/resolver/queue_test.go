package resolver

import (
	"net"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// heldUpstream answers questions about held.test only after release was called.
func heldUpstream(t *testing.T) (up *fakeUpstream, release func()) {
	released := make(chan struct{})
	up = upstream(t, func(q *dns.Msg) *dns.Msg {
		if q.Question[0].Name == "held.test." {
			<-released
		}
		return answerA(q, outside)
	})
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	return up, release
}

// Beyond the limit of forwarded questions others wait, and only beyond the queue they fail. Known names are still answered.
func TestCap(t *testing.T) {
	up, release := heldUpstream(t)
	const limit, queued = 16, 4
	s := New(Config{Store: world(), Upstreams: up.list, Timeout: testTimeout, InFlight: 2 * limit, ScopeInFlight: limit, Queued: queued})
	servers := []string{serve(t, s, both), serve(t, s, both), serve(t, s, both)}
	var asking sync.WaitGroup
	var want Stats
	for i, share := range []int{limit, limit, 1} { // the others cannot take the third scope's share
		for range share + queued {
			asking.Go(func() {
				if got := exchange(t, "udp", servers[i], question("held.test", dns.TypeA)); len(got.Answer) != 1 {
					t.Errorf("within the limits: got %v", got)
				}
			})
			want.Queries++
		}
		want.Forwarded, want.InFlight = want.Queries, want.InFlight+share
		eventually.Within(testTimeout).True(t, "the scope's queue is full", func() bool { return s.Stats() == want })
	}
	for _, server := range servers {
		for _, network := range []string{"udp", "tcp"} {
			if got := exchange(t, network, server, question("example.com", dns.TypeA)); got.Rcode != dns.RcodeServerFailure {
				t.Errorf("beyond the queue: got %v, want SERVFAIL", got)
			}
		}
		if got := exchange(t, "udp", server, question("my-test", dns.TypeA)); len(got.Answer) != 1 {
			t.Errorf("my-test: %v", got)
		}
	}
	release()
	asking.Wait()
	eventually.Within(testTimeout).True(t, "none is in flight", func() bool { return s.Stats().InFlight == 0 })
	for _, server := range servers {
		if got := exchange(t, "udp", server, question("example.com", dns.TypeA)); len(got.Answer) != 1 {
			t.Errorf("after the other queries ended: got %v", got)
		}
	}
	if st := s.Stats(); st.Refused != 6 {
		t.Errorf("counters %+v, want 6 refused queries", st)
	}
}

// A slow question delays no other on its connection, and is answered after the client's half-close.
func TestSlowQuestionOverTCP(t *testing.T) {
	up, release := heldUpstream(t)
	conn, err := net.Dial("tcp", serve(t, New(Config{Store: world(), Upstreams: up.list, Timeout: testTimeout}), both))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(testTimeout / 2))
	stream := &dns.Conn{Conn: conn}
	for _, name := range []string{"held.test", "my-test", "a.test"} {
		stream.WriteMsg(question(name, dns.TypeA))
	}
	conn.(*net.TCPConn).CloseWrite()
	for _, want := range []string{"my-test.", "a.test.", "held.test."} {
		if want == "held.test." {
			release()
		}
		if got, err := stream.ReadMsg(); err != nil || got.Question[0].Name != want || len(got.Answer) != 1 {
			t.Fatalf("got %v, %v; want the answer for %s", got, err, want)
		}
	}
}

func TestLimitsAreDocumented(t *testing.T) {
	cfg := New(Config{InFlight: maxInFlight}).cfg
	claimtest.Documented(t, "lookups", cfg.ScopeInFlight, cfg.InFlight, cfg.Queued, 4*maxInFlight)
}
