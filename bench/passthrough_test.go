package bench

import (
	"bytes"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// The pass-through baseline delivers whole frames or none, however GRO cuts and joins
// their datagrams.
func TestFrameJoiner(t *testing.T) {
	frame := func(id uint16) (plain, sent []byte) {
		plain = make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+3000)
		encap.PutIPv4(plain[pkt.MetaLen:], inner[0], inner[1], encap.ProtocolUDP, 3000).SetID(id)
		return plain, slices.Concat(plain, plain[passTrailerAt:][:passTrailerLen])
	}
	a, sentA := frame(1)
	b, sentB := frame(2)
	type run struct {
		port uint16
		data []byte
	}
	for name, test := range map[string]struct {
		runs []run
		want [][]byte
	}{
		"joined":      {[]run{{1, slices.Concat(sentA, sentB)}}, [][]byte{a, b}},
		"cut":         {[]run{{1, sentA[:1000]}, {2, sentB}, {1, sentA[1000:]}}, [][]byte{b, a}},
		"lost start":  {[]run{{1, sentA[1000:]}, {1, sentB}}, [][]byte{b}},
		"lost middle": {[]run{{1, sentA[:1000]}, {1, sentB[1000:]}, {1, sentA}}, [][]byte{a}},
	} {
		var j frameJoiner
		var got [][]byte
		for _, r := range test.runs {
			j.add(r.port, r.data, func(frame []byte) { got = append(got, frame) })
		}
		if !slices.EqualFunc(got, test.want, bytes.Equal) {
			t.Errorf("%s: found %d frames, want %d, or other ones", name, len(got), len(test.want))
		}
	}
}
