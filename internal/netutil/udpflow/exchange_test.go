package udpflow

import "testing"

func TestExchange(t *testing.T) {
	for _, c := range []struct {
		name              string
		counts            []int // datagrams: positive from the client, negative from the server
		affinity, session bool
	}{
		{name: "nothing"},
		{name: "metrics", counts: []int{1000}},
		{name: "metrics with affinity", counts: []int{1000}, affinity: true},
		{name: "a handshake", counts: []int{2, -2, 1, -1}, session: true},
		{name: "DNS", counts: []int{maxHandshake, -maxHandshake, 1, -1}},
		{name: "DNS with affinity", counts: []int{100, -100}, affinity: true, session: true},
		{name: "many questions in flight", counts: []int{1, -1, maxInFlight}},
		{name: "DNS that loses half", counts: []int{2000, -1000}},
		{name: "download", counts: []int{100, -1000}, session: true},
		{name: "download whose client has caught up", counts: []int{1, -2, 50}, session: true},
		{name: "upload", counts: []int{1000, -100}, session: true},
	} {
		var e Exchange
		for _, n := range c.counts {
			if n > 0 {
				e.CountSent(n)
			} else {
				e.CountReceived(-n)
			}
		}
		if got := e.IsSession(c.affinity); got != c.session {
			t.Errorf("%s: IsSession = %t, want %t", c.name, got, c.session)
		}
	}
}
