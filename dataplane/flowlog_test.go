package dataplane

import (
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// The flow log says "ok" only about a datagram that the switch has passed on, or is about to.
func TestVerdictOfDroppedDatagram(t *testing.T) {
	young := func(r *rig) {
		r.change(func(s *directory.Snapshot) { s.YoungUntil = time.Now().Add(time.Hour) })
	}
	encrypt := func(r *rig) { r.change(withEncryption) }
	for name, c := range map[string]struct {
		to            string
		before, after func(*rig)
		endsAtOnce    bool
		want          flowlog.Verdict
	}{
		"delivered":         {to: "10.0.0.20", want: flowlog.OK},
		"no endpoint":       {to: "10.0.0.77", want: flowlog.NoAnswer},
		"no route":          {to: "192.0.2.1", want: flowlog.NoAnswer},
		"held, and dropped": {to: "10.0.0.77", before: young, want: flowlog.NoAnswer},
		"held, and delivered": {
			to: "10.0.0.77", before: young, want: flowlog.OK,
			after: func(r *rig) { r.announce("10.0.0.77", directory.Endpoint{Name: "late"}) },
		},
		"no session": {to: "10.0.0.20", before: encrypt, want: flowlog.NoAnswer},
		"late session": {
			to: "10.0.0.20", before: encrypt, want: flowlog.OK,
			after: func(r *rig) { r.collect(); r.arrive("n2", <-r.node.handshakes) },
		},
		"short job, held":               {to: "10.0.0.77", before: young, endsAtOnce: true, want: flowlog.NoAnswer},
		"short job, session to come":    {to: "10.0.0.20", before: encrypt, endsAtOnce: true, want: flowlog.OK},
		"short job, ARP answer to come": {to: "10.0.0.77", before: withExternalVTEP, endsAtOnce: true, want: flowlog.OK},
		"no ARP answer":                 {to: "10.0.0.77", before: withExternalVTEP, want: flowlog.NoAnswer},
		"ARP answer": {
			to: "10.0.0.77", before: withExternalVTEP, want: flowlog.OK,
			after: func(r *rig) { r.receive("ext", "udp 10.0.0.77:1 > 10.0.0.3:1") },
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				if c.before != nil {
					c.before(r)
				}
				log := flowlog.New(t.TempDir(), 0)
				r.stack("b", "10.0.0.3", StackPortConfig{})
				a := r.stack("a", "10.0.0.2", StackPortConfig{Meter: flowlog.NewMeter(log, portNamer{})})
				r.send(a, "udp 10.0.0.2:40000 > "+c.to+":8125")
				if c.after != nil {
					c.after(r)
				}
				if !c.endsAtOnce {
					r.after(2 * time.Second).collect()
					must(log.Query(t.Context(), flowlog.Filter{})) // it sets the meter's clock
				}
				a.Close() // it ends the flow
				r.after(5 * time.Second).collect()
				var verdicts []flowlog.Verdict
				for k := range must(log.Query(t.Context(), flowlog.Filter{})).Rows {
					verdicts = append(verdicts, k.Verdict)
				}
				if !slices.Equal(verdicts, []flowlog.Verdict{c.want}) {
					t.Errorf("verdicts %v, want %v", verdicts, c.want)
				}
			}, withSessions)
		})
	}
}

func withExternalVTEP(r *rig) {
	r.change(func(s *directory.Snapshot) { s.StaticVTEPs = []directory.StaticVTEP{{VTEP: ext, Learn: true}} })
}
