package dataplane

import (
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
)

// fixedRules have one verdict for all flows.
type fixedRules firewall.Verdict

func (r fixedRules) Decide(firewall.Query) firewall.Verdict { return firewall.Verdict(r) }
func (fixedRules) Connections() []firewall.Flow             { return nil }

func TestEndsOfPacketsHeldByRules(t *testing.T) {
	addr := ipOf("10.0.0.2")
	for name, c := range map[string]struct {
		end   func(*rig, *Port)
		event string
	}{
		"the rules allow it": {func(r *rig, _ *Port) { r.SetRules("net", addr, allowAll{}) }, "a: " + udpIn},
		"the rules go":       {func(r *rig, _ *Port) { r.SetRules("net", addr, nil) }, "drop unknown_source 1"},
		"the port closes":    {func(_ *rig, p *Port) { p.Close() }, "drop unknown_source 1"},
		"its time is over":   {func(r *rig, _ *Port) { r.after(claimTimeout * 5 / 4) }, "drop unknown_source 1"},
		"its source floods":  {func(r *rig, _ *Port) { r.receive("n2", times(maxUnclaimedPerPeer, udpIn)...) }, "drop unknown_source 1"},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				r.SetRules("net", addr, fixedRules(firewall.Unknown))
				a := r.port("a", "10.0.0.2", PortConfig{})
				r.receive("n2", udpIn)
				r.expect()
				c.end(r, a)
				r.expect(c.event)
			})
		})
	}
}

func TestNewRulesEndMeteredConnection(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const reset = "n2: RST 10.0.0.2:80 > 10.0.0.20:1000"
		a := r.port("a", "10.0.0.2", PortConfig{Alias: ipOf("10.9.0.2"), Meter: flowlog.NewMeter(flowlog.New(t.TempDir(), 0), portNamer{})})
		r.receive("n2", "SYN 10.0.0.20:1000 > 10.0.0.2:80")
		r.send(a, "SYN-ACK 10.9.0.2:80 > 10.0.0.20:1000")
		r.receive("n2", "ACK 10.0.0.20:1000 > 10.0.0.2:80")
		r.collect()
		r.SetRules("net", ipOf("10.0.0.2"), fixedRules(firewall.Deny))
		r.after(1).expect("a: ACK 10.0.0.20:1000 > 10.9.0.2:80")
		r.after(time.Second).expect("a: ACK 10.0.0.20:1000 > 10.9.0.2:80")
		r.send(a, "ACK 10.9.0.2:80 > 10.0.0.20:1000")
		r.expect("drop denied 1", "a: RST 10.0.0.20:1000 > 10.9.0.2:80", reset)
		r.SetRules("net", ipOf("10.0.0.2"), nil)
		r.after(10 * time.Second).expect(times(resetRepeats, reset)...)
	})
}

func TestRemovedRulesDoNotReturn(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a, tap := r.port("a", "10.0.0.2", PortConfig{}), r.tap(TapConfig{})
		r.SetRules("net", ipOf("10.0.0.2"), fixedRules(firewall.Deny))
		r.receive("n2", udpIn)
		r.expect("drop denied 1", "n2: icmp/3/3 10.0.0.2 > 10.0.0.20")
		tap("a in " + udpIn + " denied")
		equal(t, "drops of the port", a.stats().Dropped, 1)
		r.SetRules("net", ipOf("10.0.0.2"), nil)
		a.Close()
		r.port("next", "10.0.0.2", PortConfig{})
		r.receive("n2", udpIn)
		r.expect("next: " + udpIn)
	})
}
