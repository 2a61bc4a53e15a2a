package netstack

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// decider returns an egress without a stack: it decides, and can neither receive nor send a packet.
func decider(hostLoopback bool) *Egress {
	cfg := EgressConfig{Gateway: gateway, HostLoopback: hostLoopback, Refuse: netip.MustParsePrefix("10.0.1.0/24").Contains}
	cfg.setDefaults()
	return &Egress{cfg: cfg, gateway: gateway.Addr()}
}

func TestPermitsIPv6(t *testing.T) {
	allowed := []string{
		"2001:db8::1", "fd00::1", "fd00:ec2:1::254", "64:ff9b::198.51.100.1", "64:ff9b:1::198.51.100.1",
		"64:ff9b:1:c67f:64:100::", // 198.127.100.1 after 48 bits
		"2002:c633:6401::1",
		"fd6f:766e:6400::172.19.0.1", // the gateway of a node around this one
	}
	refused := []string{
		"::", "::1", "fe80::1", "ff02::1", "fd00:ec2::254", "fd00:ec2::23", "fd20:ce::254", "fd00:c1::a9fe:a9fe",
		"fd6f:766e:6400::172.18.0.1", "fd6f:766e:6400::172.18.0.3", "fd6f:766e:6400::10.0.1.7",
		// 169.254.169.254 after 48, 56 and 64 bits, with a suffix, and as 6to4
		"64:ff9b:1:a9fe:a9:fe00::", "64:ff9b:1:a9:fe:a9fe::", "64:ff9b:1:0:a9:fea9:fe00:0", "64:ff9b:1:a9fe:a9:fe00:808:808", "2002:a9fe:a9fe::1",
		"64:ff9b:1:7f00:0:100::", // 127.0.0.1 after 48 bits
	}
	for _, prefix := range []string{"::ffff:", "::", "::ffff:0:", "64:ff9b::", "64:ff9b:1::"} {
		for _, a := range []string{"169.254.169.254", "127.0.0.1", "224.0.0.1", "240.0.0.1", "172.18.0.1", "172.18.0.3", "10.0.1.7"} {
			refused = append(refused, prefix+a)
		}
	}
	e := decider(false)
	for want, list := range map[bool][]string{true: allowed, false: refused} {
		for _, a := range list {
			to := netip.AddrPortFrom(netip.MustParseAddr(a), 80)
			got, ok := e.Permits(encap.ProtocolTCP, to)
			if redirected := ok && got != to; ok != want || redirected {
				t.Errorf("Permits(%s) = %s, %v", to, got, ok)
			}
		}
	}
	e = decider(true)
	if got, ok := e.Permits(encap.ProtocolTCP, netip.AddrPortFrom(ip6.OnBridge(gateway.Addr()), 80)); !ok || got.String() != "[::1]:80" {
		t.Errorf("with HostLoopback the gateway's ULA leads to %s, %v", got, ok)
	}
	if _, ok := e.Permits(encap.ProtocolTCP, netip.MustParseAddrPort("[64:ff9b::172.18.0.1]:80")); ok {
		t.Error("HostLoopback opens the NAT64 form of the gateway's address")
	}
}

// TestInwardConnections: which addresses a server sees, in the order of the attempts.
func TestInwardConnections(t *testing.T) {
	const v4, ula = "172.18.0.2:80", "[fd6f:766e:6400::ac12:2]:80"
	standIn := func(a string) string { return clientaddr.StandIn(netip.MustParseAddr(a)).String() + ":7 " + v4 }
	for _, test := range []struct{ client, to, want string }{
		{"[2001:db8::2]:7", ula, "[2001:db8::2]:7 " + ula + ", " + standIn("2001:db8::") + ", "},
		{"[2001:db8::2]:7", v4, standIn("2001:db8::") + ", "},
		{"[fe80::2%eth0]:7", ula, standIn("fe80::") + ", "},
		{"[fd6f:766e:6400::ac12:1]:7", ula, standIn("fd6f:766e:6400::") + ", "},
		{"[::1]:7", ula, "172.18.0.1:0 " + v4 + ", [fd6f:766e:6400::ac12:1]:0 " + ula + ", "},
		{"[::1]:7", v4, "172.18.0.1:0 " + v4 + ", "},
		{"[::ffff:198.51.100.9]:7", v4, "198.51.100.9:7 " + v4 + ", "},
	} {
		got := ""
		for _, c := range decider(true).inwardConnections(netip.MustParseAddrPort(test.client), netip.MustParseAddrPort(test.to)) {
			got += fmt.Sprint(c.local, " ", c.remote, ", ")
		}
		if got != test.want {
			t.Errorf("from %s to %s:\n got %s\nwant %s", test.client, test.to, got, test.want)
		}
	}
}
