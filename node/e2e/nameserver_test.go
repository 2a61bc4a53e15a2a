package e2e

import (
	"fmt"
	"net"
	"testing"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// serveAllNames listens on port 53 of all addresses, as dnsmasq does, and refuses every query.
func serveAllNames() error {
	udp, err := net.ListenPacket("udp", ":53")
	if err != nil {
		return err
	}
	tcp, err := net.Listen("tcp", ":53")
	if err != nil {
		return err
	}
	refuse := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) { _ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeRefused)) })
	go func() { _ = dns.ActivateAndServe(nil, udp, refuse) }()
	go func() { _ = dns.ActivateAndServe(tcp, nil, refuse) }()
	return nil
}

// askNameServer asks port 53 of a host for a name by UDP and by TCP. It returns both response codes.
func askNameServer(host, name string) (codes string, err error) {
	for _, network := range []string{"udp", "tcp"} {
		c := dns.Client{Net: network, Timeout: pingPatience}
		m, _, err := c.Exchange(new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeA), net.JoinHostPort(host, "53"))
		if err != nil {
			return "", err
		}
		codes += dns.RcodeToString[m.Rcode] + " "
	}
	return codes, nil
}

func (s *sandbox) waitRcode(host, want string) {
	s.node.t.Helper()
	eventually.NoError(s.node.t, host+" answers "+want, func() error {
		var got string
		if err := s.ask(&got, "query", host, "client"); got != want+" "+want+" " {
			return fmt.Errorf("%q; %w", got, err)
		}
		return nil
	})
}

// Port 53 belongs to the programs of a sandbox or an attached container, and ovnd's names still resolve there.
func TestNameServerInTask(t *testing.T) {
	t.Parallel()
	n := singleNode(t)
	n.must("network", "create", "--attachable", "net")
	client := n.startAgent("--network", "net", "--name", "client")
	for name, server := range map[string]*sandbox{
		"own":      n.startAgent("--network", "net", "--name", "own"),
		"attached": n.startContainer(byCommand, "--network", "net", "--name", "attached"),
	} {
		server.mustAsk(nil, "nameserver")
		client.waitRcode(client.waitNames(name, 1)[0], "REFUSED")
		server.waitRcode("127.0.0.1", "REFUSED")
		server.waitRcode("127.0.0.11", "NOERROR")
		server.waitNames("client", 1)
	}
}
