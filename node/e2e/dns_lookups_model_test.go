package e2e

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// A dnsWorld is a drawn resolv.conf, and the name servers in it.
type dnsWorld struct {
	servers []*drawnServer
	search  []string
	options []string
}

// A drawnServer gives each name a fate that depends only on the seed. So the servers of a world disagree, and an
// address shows which server has answered for which name.
type drawnServer struct {
	addr netip.Addr
	mode string // "", "silent", "closed", "tcp", "refusing" or "referring"
	seed uint64
}

// dnsFates are the fates of a name, each as often as it is likely.
var dnsFates = strings.Fields(strings.Repeat("nxdomain ", 14) + "both both both ipv4 ipv4 ipv4 ipv6 nodata nodata cname long slow servfail refused lame")

func drawDNSWorld(r *rand.Rand, number int) dnsWorld {
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	w := dnsWorld{options: strings.Fields("timeout:2 " + pick("", "", "attempts:1") + " " + pick("", "", "", "ndots:0", "ndots:2") + " " + pick("", "edns0"))}
	modes := []string{"", "", "", "", "silent", "closed", "refusing", "referring"}
	if r.IntN(5) == 0 {
		w.options, modes = append(w.options, "use-vc"), []string{"", "tcp", "tcp", "closed"}
	}
	for i := range 1 + r.IntN(3) {
		w.servers = append(w.servers, &drawnServer{netip.AddrFrom4([4]byte{127, 53, byte(number), byte(i + 1)}), pick(modes...), r.Uint64()})
	}
	if !w.answers() {
		w.servers[len(w.servers)-1].mode = ""
	}
	domains := []string{"a.test", "b.test", "eu.a.test"}
	for _, i := range r.Perm(len(domains))[:r.IntN(len(domains)+1)] {
		w.search = append(w.search, domains[i])
	}
	return w
}

// answers reports whether any server has answers.
func (w dnsWorld) answers() bool {
	for _, s := range w.servers {
		if s.mode == "" || s.mode == "tcp" {
			return true
		}
	}
	return false
}

func (w dnsWorld) resolvConf() string {
	var b strings.Builder
	for _, s := range w.servers {
		fmt.Fprintf(&b, "# %q\nnameserver %s\n", s.mode, s.addr)
	}
	search := w.search
	if len(search) == 0 {
		search = []string{"."} // not the domain of this machine's name
	}
	fmt.Fprintf(&b, "search %s\noptions %s\n", strings.Join(search, " "), strings.Join(w.options, " "))
	return b.String()
}

// explain returns the fates of a name, as it is and in each search domain.
func (w dnsWorld) explain(name string) string {
	var b strings.Builder
	for _, domain := range append([]string{""}, w.search...) {
		full := dns.Fqdn(strings.TrimSuffix(name[strings.Index(name, ":")+1:], ".") + "." + domain)
		fmt.Fprintf(&b, "\n\t%s", full)
		for _, s := range w.servers {
			fate, id := s.fateOf(full)
			fmt.Fprintf(&b, " %s (%x)", fate, id)
		}
	}
	return b.String()
}

// fateOf returns the fate of a name, and the last bytes of its addresses.
func (s *drawnServer) fateOf(name string) (fate string, id [3]byte) {
	if name == "localhost." {
		return "both", [3]byte{0, s.addr.As4()[2], 1}
	}
	if strings.HasPrefix(name, "*.") {
		return "nxdomain", id
	}
	h := fnv.New64()
	h.Write([]byte(strings.ToLower(name)))
	r := rand.New(rand.NewPCG(s.seed, h.Sum64()))
	return dnsFates[r.IntN(len(dnsFates))], [3]byte{s.addr.As4()[3], byte(r.Uint32()), byte(r.Uint32())}
}

func (s *drawnServer) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	q, overUDP := query.Question[0], w.LocalAddr().Network() == "udp"
	fate, id := s.fateOf(q.Name)
	if s.mode == "silent" || s.mode == "tcp" && overUDP || s.mode == "" && fate == "lame" && overUDP {
		return // over TCP, glibc would wait for ever
	}
	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = s.mode != "referring"
	switch {
	case s.mode == "referring":
	case s.mode == "refusing", fate == "refused":
		reply.Rcode = dns.RcodeRefused
	case fate == "nxdomain":
		reply.Rcode = dns.RcodeNameError
	case fate == "servfail", fate == "lame":
		reply.Rcode = dns.RcodeServerFailure
	default:
		reply.Answer = drawnRecords(q, fate, id)
	}
	if fate == "slow" {
		time.Sleep(300 * time.Millisecond)
	}
	if overUDP {
		reply.Truncate(dns.MinMsgSize)
	}
	w.WriteMsg(reply)
}

func drawnRecords(q dns.Question, fate string, id [3]byte) (records []dns.RR) {
	header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET, Ttl: 60}
	if fate == "cname" {
		header.Name = "edge.cdn.test."
		records = append(records, &dns.CNAME{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET}, Target: header.Name})
	}
	count := 1
	if fate == "long" {
		count = 40 // too many for 512 bytes
	}
	for range count {
		switch {
		case q.Qtype == dns.TypeA && fate != "ipv6" && fate != "nodata":
			records = append(records, &dns.A{Hdr: header, A: net.IPv4(10, id[0], id[1], id[2])})
		case q.Qtype == dns.TypeAAAA && fate != "ipv4" && fate != "nodata":
			records = append(records, &dns.AAAA{Hdr: header, AAAA: net.ParseIP(fmt.Sprintf("2001:db8::%x:%x", id[0], id[1:]))})
		}
	}
	return records
}
