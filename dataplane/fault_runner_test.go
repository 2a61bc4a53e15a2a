package dataplane

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/netem"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

// A namedSandbox is called "task".
type namedSandbox struct{ openSockets }

func (*namedSandbox) Names() fault.Names { return fault.NamesOf("task", "") }

// newFault returns a fault, by default between "task" and "far".
func newFault(req netem.FaultRequest) *fault.Fault {
	req.From, req.To = cmp.Or(req.From, "task"), cmp.Or(req.To, "far")
	return must(fault.New(netem.Fault{FaultRequest: req}))
}

func (r *rig) setFault(req netem.FaultRequest) *fault.Fault {
	f := newFault(req)
	r.SetFaults([]*fault.Fault{f})
	return f
}

// took returns the duration of a call, without the microseconds of waitForReaders.
func took(call func()) time.Duration {
	began := time.Now()
	call()
	return time.Since(began).Round(time.Millisecond)
}

func TestEndsOfDelay(t *testing.T) {
	const delay, sent = 10 * time.Second, "n2: " + udpOut
	for name, c := range map[string]struct {
		end   func(*rig, *Port)
		takes time.Duration
		event string
	}{
		"it is due":         {func(r *rig, _ *Port) { r.after(delay - 1).expect(); r.after(1) }, delay, sent},
		"the fault ends":    {func(r *rig, _ *Port) { r.SetFaults(nil) }, 0, sent},
		"the port closes":   {func(_ *rig, p *Port) { p.Close() }, 0, sent},
		"the task waits":    {func(r *rig, p *Port) { r.AwaitDelayed(p.cfg.Sandbox, time.Hour) }, delay + deliveryGrace, sent},
		"its wait is short": {func(r *rig, p *Port) { r.AwaitDelayed(p.cfg.Sandbox, time.Second) }, time.Second + deliveryGrace, sent},
		"the network goes":  {func(r *rig, _ *Port) { r.RemoveNetwork("net"); r.after(delay) }, delay, "drop no_network 1"},
		"the switch stops":  {func(r *rig, p *Port) { r.stop(); p.Close() }, flushTimeout, "drop port_down 1"},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				a := r.port("a", "10.0.0.2", PortConfig{Sandbox: new(namedSandbox)})
				r.setFault(netem.FaultRequest{Delay: delay})
				equal(t, "wait without packets", took(func() { r.AwaitDelayed(a.cfg.Sandbox, time.Hour) }), 0)
				r.send(a, udpOut)
				equal(t, "wait of another task", took(func() { r.AwaitDelayed(new(namedSandbox), time.Hour) }), 0)
				r.expect()
				equal(t, "duration", took(func() { c.end(r, a) }), c.takes)
				r.expect(c.event)
				r.stop()
				equal(t, "accounts that are left", len(r.delayed.bytes)+len(r.delayed.senders), 0)
			})
		})
	}
}

func TestClosingPortDelaysNoMore(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a := r.port("task", "10.0.0.2", PortConfig{})
		r.setFault(netem.FaultRequest{Delay: time.Minute})
		r.stop()
		r.send(a, udpOut)
		go a.Close()
		r.expect()
		r.send(a, udpOut)
		r.delayed.release()
		r.after(time.Millisecond).expect(times(2, "n2: "+udpOut)...)
	})
}

func TestFaultsOnSuperPackets(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const segment = "n2: ACK 10.0.0.2:0 > 10.0.0.20:0"
		a, super := r.port("task", "10.0.0.2", PortConfig{}), tcpSuper(ipOf("10.0.0.2"), ipOf("10.0.0.20"), 30*1400)
		f := r.setFault(netem.FaultRequest{Delay: time.Second})
		r.sendSuper(a, super)
		r.expect()
		r.after(time.Second).expect(times(30, segment)...)

		r.delayed.mu.Lock()
		r.delayed.bytes[f] = maxDelayedBytes
		r.delayed.mu.Unlock()
		r.sendSuper(a, super)
		r.expect("drop fault_queue 30")
		equal(t, "counts", f.Counts(), netem.FaultCounts{Packets: 60, Dropped: 30, Overflowed: 30})

		r.setFault(netem.FaultRequest{Rate: 8 * 1440}) // a segment a second, and a queue of 16 KiB
		r.sendSuper(a, super)
		r.expect("drop fault_queue 18")
		r.after(time.Second).expect(segment)
		r.after(11 * time.Second).expect(times(11, segment)...)
	})
}

func TestQueriesAboutFaults(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		task, hub := new(namedSandbox), r.star()
		r.natPort(nil, task)
		a := r.port("a", "10.0.0.2", PortConfig{Sandbox: task})
		r.setFault(netem.FaultRequest{To: "far:80,203.0.113.7", Cut: true})
		between := func(id, server string) int {
			return len(r.FaultsBetween(id, encap.ProtocolTCP, endOf("10.0.0.2:1000"), endOf(server)))
		}
		equal(t, "faults to the port", between("net", "10.0.0.20:80"), 1)
		equal(t, "faults elsewhere", between("net", "10.0.0.20:81")+between("other", "10.0.0.20:80"), 0)
		equal(t, "faults to the host", len(r.FaultsOutside(task, encap.ProtocolTCP, endOf("203.0.113.7:80"))), 1)
		equal(t, "those of another task", len(r.FaultsOutside(new(namedSandbox), encap.ProtocolTCP, endOf("203.0.113.7:80"))), 0)

		hasEnd := func(name string) bool {
			return r.HasFaultEnd(newFault(netem.FaultRequest{From: name, Cut: true}), true)
		}
		r.announce("10.0.0.2", directory.Endpoint{ServiceName: "guests", VTEP: r.VTEP()})
		for name, want := range map[string]bool{"task": true, "guests": true, "hub": false, "other": false} {
			equal(t, name+" is here", hasEnd(name), want)
		}
		hub.Close()
		equal(t, "a closed hub may have been an end", hasEnd("other"), false)
		a.Close()
		equal(t, "a closed task may have been an end", hasEnd("other"), true)
		r.after(recentRemoval)
		equal(t, "the same later", hasEnd("other"), false)
	})
}

func TestResetFaultProbesIdleConnections(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		task := &namedSandbox{openSockets{[]flowtrack.Flow{
			tcpFlow("10.0.0.2:1000", "10.0.0.100:80"), tcpFlow("10.0.0.2:1001", "10.0.0.20:80"), tcpFlow("10.0.0.2:1002", "10.0.0.21:80"),
			tcpFlow("10.0.0.3:1003", "10.0.0.1:80"),
		}}}
		r.star()
		r.portBehind(r.natPort(nil, task), "b", "10.0.0.3").SetDefault()
		a := r.port("a", "10.0.0.2", PortConfig{Sandbox: task})
		r.balance("10.0.0.20", "10.0.0.21")
		r.connectToVIP(a)
		equal(t, "duration without a fault", took(r.ResetConnections), 0)

		f := r.setFault(netem.FaultRequest{To: "far,172.18.0.1", Reset: true})
		equal(t, "duration if the connections stay", took(r.ResetConnections), resetTimeout)
		equal(t, "probes", strings.Join(slices.Compact(r.collect()), ", "),
			"a: ACK 10.0.0.100:80 > 10.0.0.2:1000, a: ACK 10.0.0.20:80 > 10.0.0.2:1001, b: ACK 10.0.0.1:80 > 10.0.0.3:1003")
		r.send(a, "ACK 10.0.0.2:1001 > 10.0.0.20:80")
		r.after(5*time.Second).expect("drop fault 1", "a: RST 10.0.0.20:80 > 10.0.0.2:1001", "n2: RST 10.0.0.2:1001 > 10.0.0.20:80")
		equal(t, "counts", f.Counts(), netem.FaultCounts{Packets: 1, Dropped: 1})
		r.send(a, "RST 10.0.0.2:1001 > 10.0.0.20:80")
		r.expect("n2: RST 10.0.0.2:1001 > 10.0.0.20:80")
		r.stop()
		equal(t, "duration on a stopped switch", took(r.ResetConnections), resetTimeout)
	})
}
