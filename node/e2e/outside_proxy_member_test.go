package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// pac: a node's proxy serves a PAC file with the network's names and subnet.
func (p *proxied) pac(t *testing.T) {
	m := p.nodes[0]
	env, err := askNode(m, (*client.Client).Env)
	if err != nil {
		t.Fatal(err)
	}
	r := m.program(nil, "curl", "-fsS", "--max-time", "30", "--noproxy", "*", env.PAC)
	for _, want := range []string{`"web":true`, `"rr":true`, `[".net"]`, `["10.10.0.0","255.255.0.0"]`, `"PROXY ` + proxyAt + `"`} {
		if !strings.Contains(r.stdout, want) {
			t.Errorf("%s has no %s: %+v", env.PAC, want, r)
		}
	}
}

// forwardUDP: a forwarded UDP port reaches a service.
func (p *proxied) forwardUDP(t *testing.T) {
	n := p.nodes[2]
	forward := n.attend(n.command(context.Background(), "forward", "--network", "net", "9007", "web:7/udp"))
	forward.waitOutput("127.0.0.1:9007 leads to web:7/udp")
	eventually.NoError(n.t, "a datagram comes back", func() error {
		r := n.program(nil, "bash", "-c", "exec 3<>/dev/udp/127.0.0.1/9007; echo hello >&3; timeout 2 dd count=1 <&3")
		if !strings.HasSuffix(r.stdout, "\nhello\n") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	terminateAll(t, forward)
}

// serviceName: a worker is warned of a service's name, and cannot take the service's place.
func (p *proxied) serviceName(t *testing.T) {
	n := p.nodes[2]
	if r := n.run("expose", "--network", "net", "--replace", "web:80", "7001"); r.code == 0 || !strings.Contains(r.stderr, "a worker cannot") {
		t.Errorf("expose --replace on a worker: %+v", r)
	}
	s := n.attend(n.command(context.Background(), "expose", "--network", "net", "rr:77", "7001"))
	s.waitOutput("a service on network net has the name rr too")
	terminateAll(t, s)
}
