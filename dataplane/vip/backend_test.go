package vip

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

var firstSYN = message{from: client4, to: service4, flags: syn, seq: 7}

func refusalBy(backend netip.AddrPort) message {
	return message{from: backend, to: client4, flags: rst | ack, ack: firstSYN.seq + 1}
}

// wantBackend sends a message after a pause, and checks which backend gets it.
func (p *port) wantBackend(pause time.Duration, m message, i int) (sent message) {
	p.t.Helper()
	time.Sleep(pause)
	if sent, _ = p.send(m); sent.to.Addr() != p.b.backends[i].addr {
		p.t.Errorf("the packet goes to %s, want %s", sent.to, p.b.backends[i].addr)
	}
	return sent
}

func TestFaultKeepsSYNAtItsBackend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, inForce := newPort(t, newRoundRobin("10.10.0.11", "10.10.0.12", "10.10.0.13")), true
		p.all.Excuse(func(_ any, _, to netip.AddrPort) bool { return inForce && to.Addr() == p.b.backends[1].addr })
		p.wantBackend(0, firstSYN, 0)
		p.wantBackend(time.Second, firstSYN, 1)
		if frame, _ := (<-p.all.Jobs()).Run(); frame != nil {
			t.Errorf("the table sends %+v", parse(t, frame))
		}
		p.wantBackend(time.Minute, firstSYN, 1)
		inForce = false
		p.wantBackend(time.Minute, firstSYN, 1) // its first chance
		p.wantBackend(retryWait/2, firstSYN, 1)
		p.wantBackend(retryWait/2, firstSYN, 2)
	})
}

func TestRefusalOfFaultReachesClient(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11", "10.10.0.12"))
	sent := p.wantBackend(0, firstSYN, 0)
	ip, _ := encap.ParseIP(sent.frame()[pkt.MetaLen:])
	p.Refuse(ip)
	if got, v := p.answer(refusalBy(sent.to)); v != Translated || got.from != service4 {
		t.Errorf("the reset becomes %+v, with the verdict %v", got, v)
	}
	p.idle()
	if p.all.Look(flowtrack.ClosedTimeout+2, p); p.Live() {
		t.Error("the refused flow stays")
	}
}

func TestSomeBackendsGetMoreTime(t *testing.T) {
	for _, isGuest := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			p := newPort(t, newRoundRobin("10.10.0.11", "10.10.0.12", "10.10.0.13"))
			p.b.backends[1].guest = isGuest
			p.wantBackend(0, firstSYN, 0)
			p.wantBackend(time.Second, firstSYN, 1)
			p.all.Hold(func(any, netip.Addr) bool { return !isGuest }) // the session is lost meanwhile
			began, frame := time.Now(), []byte(nil)
			for frame == nil {
				frame, _ = (<-p.all.Jobs()).Run()
			}
			if to := parse(t, frame).to; to.Addr() != p.b.backends[2].addr || time.Since(began) < sessionWait {
				t.Errorf("guest: %t; the SYN goes to %s after %v", isGuest, to, time.Since(began))
			}
			if frame, _ = (<-p.all.Jobs()).Run(); frame != nil || !p.Live() {
				t.Error("the last backend has not kept the flow")
			}
		})
	}
}

func TestClientRepeatsLongSYN(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, long := newPort(t, newRoundRobin("10.10.0.11", "10.10.0.12")), firstSYN
		long.data = maxSYN
		p.wantBackend(0, firstSYN, 0)
		p.answer(refusalBy(p.wantBackend(0, long, 0).to))
		if frame, _ := p.job(); frame != nil {
			t.Errorf("the table sends %x", frame)
		}
		p.wantBackend(0, long, 1)
	})
}

func TestDatagramsMoveToNextBackend(t *testing.T) {
	p, m := newPort(t, newRoundRobin("10.10.0.11", "10.10.0.12")), message{from: client4, to: service4, udp: true}
	for i, want := range []Verdict{Consumed, Translated} {
		sent := p.wantBackend(0, m, i)
		var listed []message
		p.Each(func(protocol uint8, from, to netip.AddrPort) {
			listed = append(listed, message{from: from, to: to, udp: protocol == encap.ProtocolUDP})
		})
		if !slices.Equal(listed, []message{sent}) {
			t.Errorf("the flows are %+v, want %+v", listed, sent)
		}
		if v, b := p.In(unreachableAbout(sent)), p.b.backends[i]; v != want || b.opened != 1 || b.closed != 1 || b.failed != 1 || p.b.gaveUp != i {
			t.Errorf("error %d: verdict %v, backend %+v, gave up %d times", i, v, b, p.b.gaveUp)
		}
	}
}

func TestFullQueueOfJobsLosesNothing(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	backend := p.wantBackend(0, firstSYN, 0).to
	p.send(message{from: client4, to: service4, udp: true})
	p.In(laterFragment(backend.Addr(), client4.Addr(), 1))
	p.In(laterFragment(backend.Addr(), client4.Addr(), 2))
	queue := p.all.jobs
	p.all.jobs = nil // never has room
	p.answer(refusalBy(backend))
	p.answer(message{from: backend, to: client4, udp: true, data: 8, id: 2})
	p.all.jobs = queue

	p.answer(refusalBy(backend))
	if frame, _ := p.job(); parse(t, frame).flags != rst|ack {
		t.Error("the second refusal does not reach the client")
	}
	if p.all.Look(earlyTimeout+2, p); len(p.resets) != 2 {
		t.Fatalf("%d fragments were released, want 2", len(p.resets))
	}
	p.wantDelivered(p.resets[1], service4.Addr())
}

func TestFlowsThatStayWithTheProxy(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	cut := firstSYN.frame()
	cut[pkt.MetaLen+encap.IPv4HeaderLen+12] = 15 << 4
	for name, frame := range map[string][]byte{"a cut header": cut, "a cut option": withOptions(2, 9, 0, 0)} {
		if ip, _ := encap.ParseIP(frame[pkt.MetaLen:]); p.Out(frame, ip, p.b, false) != Pass {
			t.Errorf("a SYN with %s is translated", name)
		}
	}
	_, formerVIP := p.out(firstSYN, nil, false)
	p.b.proxied = true
	if _, proxied := p.send(firstSYN); formerVIP != Pass || proxied != Pass || p.Live() {
		t.Errorf("verdicts: %v for a former VIP, %v for a proxied one", formerVIP, proxied)
	}
}

func TestPortsShareTheLimit(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	p.all.limit = 1
	p.connect(client4, service4)
	other := &port{t: t, Table: p.all.New("other"), b: p.b}
	if _, v := other.send(firstSYN); v != Pass || p.all.Stats() != (Stats{Flows: 1, Limit: 1, Begun: 1, Full: 1}) {
		t.Errorf("verdict %v, %+v", v, p.all.Stats())
	}
}

// A hookedAttempt calls a function before it picks a backend.
type hookedAttempt struct {
	Attempt
	before func()
}

func (a hookedAttempt) Next() (Backend, bool) {
	a.before()
	return a.Attempt.Next()
}

func TestAnswerAtTheLastMomentCounts(t *testing.T) {
	for _, backends := range [][]string{{"10.10.0.11"}, {"10.10.0.11", "10.10.0.12"}} {
		synctest.Test(t, func(t *testing.T) {
			p := newPort(t, newRoundRobin(backends...))
			answer := message{from: p.wantBackend(0, firstSYN, 0).to, to: client4, flags: synAck, ack: firstSYN.seq + 1}
			f := p.find(new(outKeyOf(encap.ProtocolTCP, client4, service4)))
			f.attempt = hookedAttempt{f.attempt, func() { p.answer(answer) }}
			if p.wantBackend(lastWait, firstSYN, 0); p.b.backends[0].failed > 0 {
				t.Error("the backend counts as failed")
			}
		})
	}
}
