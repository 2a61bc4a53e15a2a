package vip

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowfile"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// A process has one port whose flows are in a file. Nothing closes it, as after SIGKILL.
type process struct {
	*port
	announced bool // gossip has told the backends
	failure   error
}

func startProcess(t *testing.T, file, endpoint string, backends ...string) *process {
	t.Helper()
	p := &process{port: &port{t: t, all: NewTables(), b: newRoundRobin(backends...), removed: make(map[netip.Addr]bool)}}
	if err := p.all.Persist(file, func(err error) { p.failure = err }); err != nil {
		t.Fatal(err)
	}
	p.Table = p.all.Restore("port", endpoint)
	return p
}

func (p *process) Has(_ any, addr netip.Addr, id string) (has, known bool) {
	return p.announced && id == addr.String(), true
}

func (p *process) Resume(_ any, _, addr netip.Addr) Backend {
	for _, b := range p.b.backends {
		if p.announced && b.addr == addr {
			return b
		}
	}
	return nil
}

func (p *process) expectFlows(now uint32, want int) {
	p.t.Helper()
	p.all.Look(now, p)
	if got := p.all.Stats().Flows; got != want {
		p.t.Fatalf("after %d s: %d flows, want %d", now, got, want)
	}
}

func flowFile(t *testing.T) string { return filepath.Join(t.TempDir(), "flows") }

// Flows keep their backends and source ports through two restarts.
func TestRestore(t *testing.T) {
	for _, c := range []struct {
		client, service netip.AddrPort
		backends        []string
	}{
		{client4, service4, []string{"10.10.0.11", "10.10.0.12"}},
		{client6, service6, []string{"fd00::11", "fd00::12"}},
	} {
		file := flowFile(t)
		p := startProcess(t, file, "ep", c.backends...)
		second := netip.AddrPortFrom(c.service.Addr().Next(), 80)
		third := netip.AddrPortFrom(second.Addr().Next(), 80) // same backend as the first, so another source port
		for _, service := range []netip.AddrPort{c.service, second, third} {
			p.connect(c.client, service)
		}
		before := make(map[message]message)
		for _, m := range []message{
			{from: c.client, to: c.service, flags: ack},
			{from: c.client, to: second, flags: ack},
			{from: c.client, to: third, flags: ack},
			{from: c.client, to: c.service, udp: true},
		} {
			before[m], _ = p.send(m)
		}
		for range 2 {
			p = startProcess(t, file, "ep", c.backends...)
			for m, want := range before {
				if got, _ := p.answer(message{from: want.to, to: want.from, flags: m.flags, udp: m.udp}); got.from != m.to || got.to != m.from {
					t.Errorf("the answer to %+v arrives as %+v", m, got)
				}
				if got, _ := p.out(m, nil, false); got != want { // the VIP is not known yet
					t.Errorf("%+v leaves as %+v, want %+v", m, got, want)
				}
			}
		}
	}
}

func TestRestoredFlowsFindTheirBackend(t *testing.T) {
	file := flowFile(t)
	startProcess(t, file, "ep", "10.10.0.11").connect(client4, service4)
	p := startProcess(t, file, "ep", "10.10.0.11")
	p.expectFlows(30, 1)
	p.announced = true
	p.expectFlows(31, 1)
	p.expectFlows(4000, 1)
	p.Close()
	if b := p.b.backends[0]; b.opened != 1 || b.closed != 1 {
		t.Errorf("the backend counts %d opened and %d closed, want one each", b.opened, b.closed)
	}
	if err := p.all.Close(); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(file); err == nil {
		t.Error("the file stays after a graceful stop")
	}
}

func TestRestoredFlowsEnd(t *testing.T) {
	restart := func(last ...message) *process {
		file := flowFile(t)
		p := startProcess(t, file, "ep", "10.10.0.11")
		from, to := p.connect(client4, service4)
		for _, m := range last {
			p.send(message{from: client4, to: service4, flags: m.flags})
			p.answer(message{from: to, to: from, flags: m.flags})
		}
		return startProcess(t, file, "ep", "10.10.0.11")
	}
	p := restart() // its backend is gone
	p.expectFlows(backendTimeout+1, 1)
	p.expectFlows(backendTimeout+1+goneDelay, 0)
	if len(p.resets) != 1 {
		t.Errorf("the client got %d resets, want one", len(p.resets))
	}

	p = restart(message{flags: fin | ack})
	p.announced = true
	p.expectFlows(10, 1) // data may still be on its way
	p.expectFlows(flowtrack.TransitoryTimeout+2, 0)
	if opened := p.b.backends[0].opened; opened != 0 {
		t.Errorf("a closed connection counts as %d open ones", opened)
	}

	restart(message{flags: rst}).expectFlows(1, 0)

	p = restart() // it is reset as its first packet
	p.announced = true
	p.send(message{from: client4, to: service4, flags: rst, seq: 3 << 30})
	p.expectFlows(flowtrack.TransitoryTimeout+2, 0)
}

// Saved flows wait for their own endpoint, also through a process that fails to start.
func TestUnclaimedFlows(t *testing.T) {
	file := flowFile(t)
	startProcess(t, file, "ep", "10.10.0.11").connect(client4, service4)
	p := startProcess(t, file, "other")
	p.expectFlows(1, 0)
	if err := p.all.Close(); err != nil {
		t.Fatal(err)
	}
	startProcess(t, file, "ep").expectFlows(1, 1)
	startProcess(t, file, "other").expectFlows(claimTimeout+1, 0)
	startProcess(t, file, "ep").expectFlows(1, 0)
}

// Truncating the file raises SIGBUS at the next write, as a full disk does.
func TestFlowFileFails(t *testing.T) {
	file := flowFile(t)
	p := startProcess(t, file, "ep", "10.10.0.11")
	if err := os.Truncate(file, 0); err != nil {
		t.Fatal(err)
	}
	p.connect(client4, service4)
	if p.failure == nil {
		t.Error("the failure is not reported")
	}
	p.Close()
}

func FuzzFlowFile(f *testing.F) {
	const magic = "ovnd flows 1"
	seed := filepath.Join(f.TempDir(), "flows")
	file, err := flowfile.Open(seed, func(err error) { f.Error(err) })
	if err != nil {
		f.Fatal(err)
	}
	file.Add(f, flowfile.Flow{Protocol: 6, ToVIP: true, Client: client4, Service: service4, Backend: service4.Addr().Next()})
	content, err := os.ReadFile(seed)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(content[:128])
	f.Add([]byte(magic + "\xff\xff\xff\xff\x11"))
	f.Add([]byte("ovnd flows 9"))
	f.Fuzz(func(t *testing.T, content []byte) {
		file := flowFile(t)
		if err := os.WriteFile(file, content, 0o600); err != nil {
			t.Fatal(err)
		}
		p := startProcess(t, file, "ep", "10.10.0.11")
		p.mu.Lock()
		for _, saved := range p.all.store.Take(0) {
			p.restoreLocked(saved)
		}
		p.mu.Unlock()
		p.all.Look(2, p)
		p.Close()
		if err := p.all.Close(); err != nil || p.all.Stats().Flows != 0 {
			t.Errorf("after Close: %v, %+v", err, p.all.Stats())
		}
	})
}

// BenchmarkSave measures what the flow file adds to a connection.
func BenchmarkSave(b *testing.B) {
	all := NewTables()
	if err := all.Persist(filepath.Join(b.TempDir(), "flows"), func(err error) { b.Error(err) }); err != nil {
		b.Fatal(err)
	}
	f := &flow{table: all.New("port"), outKey: outKeyOf(6, client4, service4), inKey: flowtrack.KeyOf(6, client4, service4)}
	for b.Loop() {
		all.store.add(f)
		all.store.update(f) // a FIN from each side
		all.store.update(f)
		all.store.remove(f)
	}
}

func TestRestoredDatagramsWaitBriefly(t *testing.T) {
	file := flowFile(t)
	p := startProcess(t, file, "ep", "10.10.0.11")
	p.send(message{from: client4, to: service4, udp: true})
	p.all.File().Add(new(flow), flowfile.Flow{ // a damaged slot
		Owner: p.endpoint, Protocol: encap.ProtocolTCP, Client: client4, Service: service4, Backend: service6.Addr(),
	})
	p = startProcess(t, file, "ep")
	p.expectFlows(datagramTimeout, 1)
	p.expectFlows(datagramTimeout+1, 0)
}

// The next process gets a flow as it was last: at its second backend, and alive after a reset that was ignored.
func TestFileFollowsChanges(t *testing.T) {
	file := flowFile(t)
	p := startProcess(t, file, "ep", "10.10.0.11", "10.10.0.12")
	p.answer(refusalBy(p.wantBackend(0, firstSYN, 0).to))
	frame, _ := p.job()
	for _, flags := range []uint16{synAck, rst, ack} {
		p.answer(message{from: parse(t, frame).to, to: client4, flags: flags, ack: firstSYN.seq + 1})
	}
	p = startProcess(t, file, "ep", "10.10.0.11", "10.10.0.12")
	p.wantBackend(0, message{from: client4, to: service4, flags: ack}, 1)
	p.Close()
	startProcess(t, file, "ep").expectFlows(1, 0)
}
