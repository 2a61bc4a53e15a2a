package resolver

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

// On a machine with IPv6 and a LAN for IPv4, only the names that are in reach over IPv6 alone lose their A records.
func TestNamesWithoutIPv4Route(t *testing.T) {
	records := map[string][]string{
		"both.test.":    {"A 192.0.2.1", "AAAA 2001:db8::1"},
		"four.test.":    {"A 192.0.2.1"},
		"lan.test.":     {"A 192.0.2.1", "A 192.168.1.1", "AAAA 2001:db8::1"},
		"overlay.test.": {"A 10.10.0.3", "AAAA 2001:db8::1"},
		"nowhere.test.": {"A 192.0.2.1", "AAAA fd00::1"},
	}
	up := upstream(t, func(q *dns.Msg) *dns.Msg {
		reply := new(dns.Msg).SetReply(q)
		for _, data := range records[q.Question[0].Name] {
			if rr, _ := dns.NewRR(q.Question[0].Name + " " + data); rr.Header().Rrtype == q.Question[0].Qtype {
				reply.Answer = append(reply.Answer, rr)
			}
		}
		return reply
	})
	hosts := filepath.Join(t.TempDir(), "hosts")
	if err := os.WriteFile(hosts, []byte("192.0.2.1 both.file four.file\n2001:db8::1 both.file\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	server := serve(t, New(Config{Store: world(), Upstreams: up.list, Hosts: NewHostsFile(hosts, nil)}), Scope{
		Subnets:  []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")},
		HasRoute: func(a netip.Addr) bool { return a == addr("192.168.1.1") || a == addr("2001:db8::1") },
	})
	for name, want := range map[string]string{
		"both.test": "", "four.test": "192.0.2.1", "lan.test": "192.0.2.1 192.168.1.1", "overlay.test": "10.10.0.3",
		"nowhere.test": "192.0.2.1", "both.file": "", "four.file": "192.0.2.1",
	} {
		reply := exchange(t, "udp", server, question(name, dns.TypeA))
		if got := strings.Join(addresses(reply), " "); got != want || reply.Rcode != dns.RcodeSuccess {
			t.Errorf("%s has %q and code %d, want %q", name, got, reply.Rcode, want)
		}
	}
	validating := question("both.test", dns.TypeA).SetEdns0(ednsSize, true)
	if got := addresses(exchange(t, "udp", server, validating)); len(got) != 1 {
		t.Errorf("a client with DNSSEC gets %v", got)
	}
}
