package workload

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

func TestServes(t *testing.T) {
	web, dns := directory.Port{Protocol: directory.TCP, Target: 80}, directory.Port{Protocol: directory.UDP, Target: 53}
	for _, c := range []struct {
		protocol, addr string
		ports          []directory.Port
		want           bool
	}{
		{"tcp", "[::]:6379", nil, true},
		{"tcp", "127.0.0.11:53", nil, false},
		{"udp", "0.0.0.0:40000", nil, false},
		{"tcp", "0.0.0.0:80", []directory.Port{web}, true},
		{"tcp", "127.0.0.1:80", []directory.Port{web}, false},
		{"tcp", "0.0.0.0:9090", []directory.Port{web}, false},
		{"tcp", "0.0.0.0:80", []directory.Port{web, dns}, false},
		{"tcp", "0.0.0.0:9090", []directory.Port{web, {Protocol: directory.TCP, Target: 9090}}, false},
		{"udp", "0.0.0.0:53", []directory.Port{dns}, true},
	} {
		if got := serves([]listeners.Socket{{Protocol: c.protocol, Addr: netip.MustParseAddrPort(c.addr)}}, c.ports); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
