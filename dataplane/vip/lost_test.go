package vip

import (
	"net/netip"
	"testing"
)

func (p *port) IsLost(_ any, addr netip.Addr, _ string) bool { return p.lost && p.removed[addr] }

// A connection to the endpoint of a silent node is reset only if it has unacknowledged data, or the task has ended.
func TestLostEndpoint(t *testing.T) {
	data, keepalive := message{from: client4, to: service4, flags: ack, data: 1}, message{from: client4, to: service4, flags: ack}
	for name, ends := range map[string]func(*port){
		"data":       func(p *port) { p.send(data) },
		"FIN":        func(p *port) { p.send(message{from: client4, to: service4, flags: fin | ack}) },
		"task ended": func(p *port) { p.lost = false },
	} {
		p := newPort(t, newRoundRobin("10.10.0.11"))
		expectResets := func(now uint32, want int) {
			t.Helper()
			if p.all.Look(now, p); len(p.resets) != want {
				t.Fatalf("%s: %d resets after %d s, want %d", name, len(p.resets), now, want)
			}
		}
		from, to := p.connect(client4, service4)
		p.send(data)
		p.answer(message{from: to, to: from, flags: ack})
		p.removed[to.Addr()], p.lost = true, true
		expectResets(2, 0)
		p.send(keepalive)
		expectResets(3, 0)
		expectResets(1000, 0)
		ends(p)
		expectResets(1001, 0)
		expectResets(1001+goneDelay, 1)
	}
}

// A restored connection waits for its backend as long as that is lost.
func TestLostEndpointOfRestoredFlow(t *testing.T) {
	file := flowFile(t)
	_, to := startProcess(t, file, "ep", "10.10.0.11").connect(client4, service4)
	p := startProcess(t, file, "ep", "10.10.0.11")
	p.removed[to.Addr()], p.lost = true, true
	p.expectFlows(backendTimeout+1, 1)
	p.expectFlows(1000, 1)
	p.announced, p.lost = true, false
	p.expectFlows(1001, 1)
	p.expectFlows(2000, 1)
}
