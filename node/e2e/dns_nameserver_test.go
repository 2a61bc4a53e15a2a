package e2e

import (
	"fmt"
	"log"
	"net"
	"testing"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// ownServersAnswer is the address of mx.example.test at serveAllNames.
const ownServersAnswer = "10.0.0.25"

// serveAllNames listens on port 53 of all addresses, as dnsmasq does. It refuses all names but one.
func serveAllNames() error {
	udp, err := net.ListenPacket("udp", ":53")
	if err != nil {
		return err
	}
	tcp, err := net.Listen("tcp", ":53")
	if err != nil {
		return err
	}
	answer := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetRcode(q, dns.RcodeRefused)
		if q.Question[0].Name == "mx.example.test." {
			reply.Rcode, reply.Answer = dns.RcodeSuccess, drawnRecords(q.Question[0], "both", [3]byte{0, 0, 25})
		}
		_ = w.WriteMsg(reply)
	})
	go func() { _ = dns.ActivateAndServe(nil, udp, answer) }()
	go func() { _ = dns.ActivateAndServe(tcp, nil, answer) }()
	return nil
}

func nameServerMain() {
	if err := serveAllNames(); err != nil {
		log.Fatal(err)
	}
	select {}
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

// A task's --dns may be a server on its own network, even an internal one, or on its own loopback.
func TestNameServerOnOwnNetwork(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	n.must("network", "create", "--attachable", "open")
	n.must("network", "create", "--attachable", "--internal", "closed")
	for _, network := range []string{"open", "closed"} {
		server := n.startAgent("--network", network, "--name", "dns-"+network)
		server.mustAsk(nil, "nameserver")
		client := "client-" + network
		n.serve(client, "--network", network, "--dns", server.addr(), "--dns-option", "use-vc", "host", "sleep", "1000")
		n.waitMentions(ownServersAnswer, "exec", client+".1", "getent", "ahostsv4", "mx.example.test")
	}
	n.serve("self", "--network", "open", "--dns", "127.0.0.1", "--env", agentEnv+"=1", "host", testProgram(t), "nameserver")
	n.waitMentions(ownServersAnswer, "exec", "self.1", "getent", "ahostsv4", "mx.example.test")
}
