package vip

import (
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

func (b *backend) Releases(answered bool) bool { return b.replaced && !answered }

var question = message{from: client4, to: service4, udp: true}

// answerTo returns the answer to a datagram after NAT.
func answerTo(m message) message { return message{from: m.to, to: m.from, udp: true} }

// A flow without an answer leaves a draining backend. That backend's answers arrive until it is gone.
func TestDrainMovesDatagrams(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12", "10.10.0.13")
	p, old := newPort(t, b), b.backends[0]
	first, _ := p.send(question)
	old.replaced = true
	expectNext := func(when string) {
		t.Helper()
		if m, v := p.send(question); v != Translated || m.to.Addr() != b.backends[1].addr {
			t.Fatalf("%s: the datagram goes to %s, want the second backend", when, m.to)
		}
	}
	expectNext("while the first backend drains")
	p.all.Look(2, p)
	if m, v := p.answer(answerTo(first)); v != Translated || m.from != service4 {
		t.Errorf("a late answer comes from %s, want the VIP", m.from)
	}

	quoted, err := encap.ParseIP(first.frame()[pkt.MetaLen:])
	if err != nil {
		t.Fatal(err)
	}
	refusal := make([]byte, 1500)
	size := encap.PutUnreachable(refusal[pkt.MetaLen:], quoted, encap.HostUnreachable, old.addr)
	if v := p.In(refusal[:pkt.MetaLen+size]); v != Consumed {
		t.Errorf("the old backend's ICMP error: verdict %v, want Consumed", v)
	}
	expectNext("after the old backend's ICMP error")

	old.gone = true
	p.all.Look(3, p)
	if _, v := p.answer(answerTo(first)); v != Pass || p.all.Stats().UDP != 1 {
		t.Errorf("verdict %v and %+v, want no flow to the removed backend", v, p.all.Stats())
	}
	expectNext("after the old backend has gone")
}

// An answered flow stays with a draining backend until that closes its port, also in the next process.
func TestDrainKeepsAnsweredFlows(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		file, backends := flowFile(t), []string{"10.10.0.11", "10.10.0.12", "10.10.0.13"}
		p := startProcess(t, file, "ep", backends...)
		first, _ := p.send(question)
		for range 20 {
			p.answer(answerTo(first))
			p.send(question)
		}
		if restarts {
			p = startProcess(t, file, "ep", backends...)
			p.announced, p.b.next = true, 1
			p.expectFlows(2, 1)
		}
		p.b.backends[0].replaced = true
		p.wantBackend(0, question, 0)
		if v := p.In(unreachableAbout(first)); v != Consumed {
			t.Errorf("the backend's refusal: verdict %v, want Consumed", v)
		}
		p.wantBackend(0, question, 1)
		p.b.backends[1].replaced = true // only the first backend has answered
		p.wantBackend(0, question, 2)
	}
}

// A restored flow leaves a draining backend unless it had an answer. The next process restores only its successor.
func TestDrainAfterRestore(t *testing.T) {
	for _, answered := range []bool{false, true} {
		file, backends := flowFile(t), []string{"10.10.0.11", "10.10.0.12"}
		p := startProcess(t, file, "ep", backends...)
		first, _ := p.send(question)
		if answered {
			p.answer(answerTo(first))
		}
		p = startProcess(t, file, "ep", backends...)
		p.announced, p.b.next, p.b.backends[0].replaced = true, 1, true
		p.expectFlows(2, 1)
		second, _ := p.send(question)
		if stays := second.to == first.to; stays != answered {
			t.Errorf("answered: %t, stays with its backend: %t", answered, stays)
		}
		if third, _ := startProcess(t, file, "ep", backends...).send(question); third.to != second.to {
			t.Errorf("after another restart the flow goes to %s, want %s", third.to, second.to)
		}
	}
}
