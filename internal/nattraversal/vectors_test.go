package nattraversal

import (
	"encoding/hex"
	"encoding/json"
	"net/netip"
	"os"
	"testing"

	"github.com/ovnd/ovnd/encap"
)

// The messages have the format of docs/contributing/protocol.md, section 8.1.
func TestVectors(t *testing.T) {
	data, err := os.ReadFile("testdata/vectors.json")
	if err != nil {
		t.Fatal(err)
	}
	var want map[string]string
	if err := json.Unmarshal(data, &want); err != nil {
		t.Fatal(err)
	}
	node := encap.NodeAddr("95uyx0f4yuh3tkiajbqs8bvon")
	node16 := node.As16()
	v4, v6 := netip.MustParseAddrPort("192.0.2.1:4789"), netip.MustParseAddrPort("[2001:db8::1]:50000")
	got := map[string][]byte{
		"node address of 95uyx0f4yuh3tkiajbqs8bvon":                node16[:],
		"ping with ID 0102030405060708":                            putPing(kindPing, 0x0102030405060708, 0),
		"pong to it from 192.0.2.1 port 4789":                      putPong([]byte{1, 2, 3, 4, 5, 6, 7, 8}, v4),
		"pong to it via a relay":                                   putPong([]byte{1, 2, 3, 4, 5, 6, 7, 8}, netip.AddrPort{}),
		"call with 192.0.2.1 port 4789, 2001:db8::1 port 50000":    putCandidates(kindCall, []netip.AddrPort{v4, v6}),
		"forward to that node, session indexes 0x010203, 0xfffefd": putRelayMessage(kindRelayRequest, node, []uint32{0x010203, 0xfffefd}),
		"the relay's response":                                     putRelayMessage(kindRelayResponse, node, []uint32{0x010203, 0xfffefd}),
		"native ping with that ID, padded to 12 bytes":             putPing(kindNativePing, 0x0102030405060708, 12),
		"candidates with 192.0.2.1 port 4789":                      putCandidates(kindCandidates, []netip.AddrPort{v4}),
		"site of 192.0.2.1 and 2001:db8::1":                        putSite([]netip.Addr{siteOf(v4.Addr()), siteOf(v6.Addr())}),
		"echo request":                                             {kindEchoRequest},
		"echo reply":                                               {kindEchoReply},
	}
	for name, b := range got {
		if h := hex.EncodeToString(b); h != want[name] {
			t.Errorf("%s: %s, want %s", name, h, want[name])
		}
	}
	if len(got) != len(want) {
		t.Errorf("%d vectors, want %d", len(want), len(got))
	}
}
