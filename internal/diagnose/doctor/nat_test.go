//go:build linux

package doctor

import (
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/lab"
)

// TestNAT checks what is said about a machine behind a home's router.
func TestNAT(t *testing.T) {
	l := lab.New(t)
	h, router := l.Host("h"), l.Host("router")
	l.Veth(1500, lab.End{Host: h, Name: "eth0", Addrs: []string{"192.168.1.2/24"}}, lab.End{Host: router, Name: "lan", Addrs: []string{"192.168.1.1/24"}})
	examineNAT := func() diagnose.Finding {
		return findingOf(t, examineIn(t, h, Config{Mode: Never, Addr: netip.MustParseAddr("192.168.1.2")}), "nat")
	}
	wantFinding(t, examineNAT(), diagnose.OK, "192.168.1.2 is a private address: no default gateway", "")
	h.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.168.1.1"))
	wantFinding(t, examineNAT(), diagnose.OK, "the gateway 192.168.1.1 maps no ports", "")

	var conn *net.UDPConn
	if err := router.Do(func() (err error) {
		conn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: 5351})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	go func() {
		for buf := make([]byte, 100); ; {
			_, from, err := conn.ReadFromUDP(buf)
			if err != nil {
				return
			}
			_, _ = conn.WriteToUDP([]byte{0, 128, 0, 0, 0, 0, 0, 9, 198, 51, 100, 7}, from) // the external address, by NAT-PMP
		}
	}()
	const want = "the gateway 192.168.1.1 maps ports by NAT-PMP"
	for try := 0; !strings.Contains(examineNAT().Found, want); try++ { // a busy machine may miss the 300 ms
		if try == 5 {
			t.Fatalf("%+v, want %s", examineNAT(), want)
		}
	}
}
