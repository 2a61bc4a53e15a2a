package resolver

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// If the name servers of its namespace are silent, the machine's answer for a client, unless its networks are internal.
func TestInternalClientHasNoFallback(t *testing.T) {
	t.Parallel()
	for _, internal := range []bool{false, true} {
		host := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, outside) })
		conn, err := net.ListenPacket("udp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		scope := both
		scope.Internal, scope.Inside = internal, &Inside{Conn: conn, Servers: []netip.AddrPort{deadUpstream(t)}}
		server := serve(t, New(Config{Store: world(), Upstreams: host.list, Timeout: 200 * time.Millisecond}), scope)
		exchange(t, "udp", server, question("secret.test", dns.TypeA))
		if asked := len(host.queries()) > 0; asked == internal {
			t.Errorf("internal: %v; the machine's name server was asked: %v", internal, asked)
		}
	}
}

// These records have the keys with which a client would hide the server's name from its list of allowed hosts.
func TestAllowlistHidesServiceBindings(t *testing.T) {
	t.Parallel()
	store, scope := guestWorld("laptop")
	scope.Guard = &listGuard{names: []string{"a.test"}}
	up := zone(t, "a.test.")
	server := serve(t, New(Config{Store: store, Upstreams: up.list}), scope)
	for _, qtype := range []uint16{dns.TypeHTTPS, dns.TypeSVCB} {
		if got := exchange(t, "udp", server, question("a.test", qtype)); got.Rcode != dns.RcodeSuccess || len(up.queries()) > 0 {
			t.Errorf("%s: %d questions have left: %v", dns.TypeToString[qtype], len(up.queries()), got)
		}
	}
}
