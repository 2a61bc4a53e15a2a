package bench

import (
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/bench/traffic"
)

// The error of a request to a child that has exited contains its standard error, so
// the report shows the reason.
func TestErrorExplainsChildExit(t *testing.T) {
	p, err := open(t.Context(), &setup{mtu: 1500, congestion: "cubic"}, Veth)
	if err != nil {
		t.Fatal(err)
	}
	defer p.close()
	source, err := startChild(p.ends[0].host, childSpec{Source: &traffic.Spec{To: p.ends[1].addr, TCPFlows: 1, Congestion: "nonesuch"}})
	if err == nil { // it may exit before or after it is ready
		defer source.end()
		<-source.Done()
		_, err = source.counters()
	}
	if err == nil || !strings.Contains(err.Error(), "nonesuch") || strings.Count(err.Error(), "traffic source") != 1 {
		t.Errorf("error %v, want the source's standard error once", err)
	}
}

// The window begins with the traffic, not with the start of the source's process,
// which can take longer than a short window on a busy machine.
func TestWindowBeginsWithTraffic(t *testing.T) {
	p, err := open(t.Context(), &setup{mtu: 1500, congestion: "cubic"}, Veth)
	if err != nil {
		t.Fatal(err)
	}
	defer p.close()
	for range 5 {
		if _, err := (&measurement{plane: p}).echo(t.Context(), false); err != nil {
			t.Error(err)
		}
	}
}

// On a busy machine all processes of a subject can be without a CPU for a whole
// window. Here the window is shorter than the pauses of the traffic.
func TestWindowLastsUntilTrafficArrives(t *testing.T) {
	p, err := open(t.Context(), &setup{mtu: 1500, congestion: "cubic"}, Veth)
	if err != nil {
		t.Fatal(err)
	}
	defer p.close()
	const pause = 200 * time.Millisecond
	for _, test := range []test{
		rate(oneSize(64), int(time.Second/pause)),
		rrTest("rr", "", rrMetrics, traffic.Spec{RR: 1, RRInterval: pause}),
		bulk(1), connects(false),
	} {
		m := &measurement{plane: p, window: time.Microsecond, interval: time.Microsecond}
		round, err := test.measure(t.Context(), m)
		if first := test.metrics[0].Name; err != nil || round.Values[first] <= 0 {
			t.Errorf("%s: %s is %v, error %v", test.name, first, round.Values[first], err)
		}
	}
}
