package flowlog

import (
	"testing"

	"github.com/ovnd/ovnd/encap"
)

func TestDecisionsInFiles(t *testing.T) {
	for _, d := range []Decision{
		{},
		{Made: true},
		{Made: true, Host: "2001:db8::1", LacksHost: true, Proxy: true},
		{Made: true, Host: "a.test", Private: true, TLSName: "?", LacksTLSName: true},
	} {
		want := Key{To: Party{Name: "a.test"}, Note: Probe, Decision: d}
		var got Key
		if err := decode(encode(rows{want: new(Counts)}, 0), 0, func(k Key, _ Counts) { got = k }); err != nil || got != want {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	}
}

// A scan stays small, and its rows still say that the list lacks them.
func TestSummedRowsKeepTheirDenial(t *testing.T) {
	var s summary
	for port := range uint16(10 * maxPorts) {
		d := Decision{Made: true, Host: "a.test", TLSName: "b.test", LacksTLSName: true}
		s.add(Key{To: Party{Name: "b.test"}, Protocol: encap.ProtocolTCP, Port: port + 1, Decision: d}, Counts{Connections: 1})
	}
	for k := range s.rows {
		if !k.Decision.Lacks() || len(s.rows) != maxPorts+1 {
			t.Fatalf("%+v is one of %d rows", k, len(s.rows))
		}
	}
}
