package sessions

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
)

// TestLoopbackProgram checks that a replacement opens only the service's ports of the machine.
func TestLoopbackProgram(t *testing.T) {
	var ports [2]uint16
	for i := range ports {
		ln, err := net.Listen("tcp4", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		ports[i] = netip.MustParseAddrPort(ln.Addr().String()).Port()
	}
	declared, private := ports[0], ports[1]
	p, err := loopbackProgram("web", []string{networkPort{"tcp", declared}.String(), "9/sctp"})
	if err != nil {
		t.Fatal(err)
	}
	c, err := p.Dial(t.Context(), "tcp", declared)
	if err != nil {
		t.Fatalf("the declared port: %v", err)
	}
	c.Close()
	for _, port := range []networkPort{{"tcp", private}, {"udp", declared}} {
		if _, err := p.Dial(t.Context(), port.protocol, port.number); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatalf("%s: %v, want a refusal", port, err)
		}
		if notice := <-p.notices; !strings.Contains(notice, port.String()) {
			t.Errorf("notice about %s: %s", port, notice)
		}
	}
	if _, err := loopbackProgram("web", nil); err == nil || !strings.Contains(err.Error(), "expose --replace web:PORT") {
		t.Errorf("a service without ports: %v", err)
	}
}
