package e2e

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"testing"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// serveName makes a host answer HTTP on port 7001 with a text, and all DNS questions with 198.51.100.77.
func serveName(t *testing.T, h *lab.Host, text string) {
	t.Helper()
	serveHTTP(t, h, ":7001", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, text) }))
	var udp net.PacketConn
	if err := h.Do(func() (err error) { udp, err = net.ListenPacket("udp", ":53"); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = udp.Close() })
	go dns.ActivateAndServe(nil, udp, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetReply(q)
		if question := q.Question[0]; question.Qtype == dns.TypeA {
			header := dns.RR_Header{Name: question.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}
			reply.Answer = []dns.RR{&dns.A{Hdr: header, A: net.IPv4(198, 51, 100, 77)}}
		}
		_ = w.WriteMsg(reply)
	}))
}

// The gateway is the machine: from all networks, for name servers, for lists, and after a change of address. The node
// advertises an address that its machine does not have, as behind a cloud's NAT.
func TestGatewayIsTheMachine(t *testing.T) {
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.168.50.%d", 24)
	machine, neighbour := hosts[0], hosts[1]
	machine.Route("0.0.0.0/0", "ens3", netip.MustParseAddr(addrs[2]))
	serveName(t, machine, "machine")
	serveName(t, neighbour, "neighbour")
	serveClientAddr(t, neighbour)
	n := newNode(t, machine, "n1", "203.0.113.9").up()
	n.loadTools("ip", "socat")
	n.createBridge("--subnet 172.28.1.0/24 mine")
	first := n.must("network", "inspect", "-f", "{{(index .IPAM.Config 0).Gateway}}", "bridge")
	n.runOn("app", "mine --ip 172.28.1.10 --dns 172.28.1.1 --add-host host:host-gateway --cap-add NET_ADMIN")
	n.runOn("listed", "mine --label ovnd.egress=172.28.1.1:7001")
	n.runOn("unlisted", "mine --label ovnd.egress=172.28.1.1:7002,172.28.2.1:7001")
	all := fetchPage + "172.28.1.1:7001 host:7001 " + first + ":7001; busybox nslookup -type=a name.test"
	const want = "^machine\nmachine\nmachine\n.*198.51.100.77"
	n.waitScript("app", all, want)
	n.waitScript("listed", fetchPage+"172.28.1.1:7001", "^machine")
	n.wantFailure("unlisted", fetchPage+"172.28.1.1:7001")

	// Two addresses use one source port at once, and each gets its own answer.
	n.script("app", "ip addr add 172.28.1.200/24 dev eth0")
	const ask = `ask() { (busybox sleep 0.3; echo $1) | socat -t 1 - UDP:192.168.50.12:80,bind=172.28.1.$1:5060 | busybox sed "s/^/$1=/"; }; `
	n.waitScript("app", ask+"(ask 10 & ask 200; wait) | busybox sort", "^10=10\n200=200\n$")

	machine.Flush("ens3")
	machine.Addr("ens3", "192.168.50.50/24")
	neighbour.Addr("ens3", addrs[0]+"/24")
	if r := n.run("exec", "app", "sh", "-c", fetchPage+"172.28.1.1:7001"); r.stdout != "machine\n" {
		t.Errorf("just after a change of address the gateway answers %+v", r)
	}
	n.waitScript("app", all, want)
}

// ovnd.balance=local serves a server that listens on the address of its host name.
func TestLocalBalanceServesOwnAddr(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	n.loadTools()
	n.must("network", "create", "net")
	n.serve("own", "--network", "net", "-p", "8001:80", "--label", "ovnd.balance=local", "tools",
		"sh", "-c", `exec busybox httpd -f -h /www -p "$(busybox hostname -i | busybox cut -d' ' -f1):80"`)
	n.waitURL(n.addr+":8001", "served")
}
