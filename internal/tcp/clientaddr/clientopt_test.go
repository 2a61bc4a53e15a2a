package clientaddr

import (
	"encoding/hex"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/encap"
)

// The bytes are a wire format: see docs/contributing/protocol.md.
func TestFormat(t *testing.T) {
	end := netip.MustParseAddrPort("10.0.0.2:80")
	for text, want := range map[string]string{
		"198.51.100.9:5555":  "1e0815b3c6336409",
		"[2001:db8::9]:5555": "1e1415b320010db8000000000000000000000009",
	} {
		client := netip.MustParseAddrPort(text)
		packet := AppendOption(nil, encap.NewTCPSegment(end, end, encap.TCPFlagSYN, 0, 0, 0), NewOption(client))
		headerLen := encap.IPv4(packet).HeaderLen()
		if got := hex.EncodeToString(packet[encap.IPv4HeaderLen:headerLen]); got != want {
			t.Errorf("the option for %s is %s", client, got)
		}
		for size := range len(packet) {
			if got, ok := ParseOption(packet[:size:size]); ok != (size >= headerLen) || ok && got != client {
				t.Errorf("%d bytes name %s: %t", size, got, ok)
			}
		}
	}
}
