package labelcheck

import (
	"strings"
	"testing"
)

func TestWarnings(t *testing.T) {
	for _, c := range []struct {
		place     Place
		key, want string
	}{
		{Service, "ovnd.allow.53/udp", ""},
		{Service, "ovnd.allow.all", ""},
		{Task, "ovnd.host-ip.53/udp", ""},
		{Task, "ovnd.volumes", ""},
		{Service, "traefik.http.allow", ""},
		{Service, "ovn.network", ""},
		{Service, "owner.audit", ""},
		{Service, "ovnd", ""},
		{Service, "ovnd.alow.80", "mean ovnd.allow.80?"},
		{Service, "ovnd-allow.8000-8099", "mean ovnd.allow.8000-8099?"},
		{Service, "OVND_ALLOW_80", "mean ovnd.allow.80?"},
		{Service, "onvd.allow.80", "mean ovnd.allow.80?"},
		{Service, "ovn.allow.all", "mean ovnd.allow.all?"},
		{Service, "ovndallow.80", "mean ovnd.allow.80?"},
		{Service, "com.ovnd.allow.80", "mean ovnd.allow.80?"},
		{Service, "ovnd.audit.80", "mean ovnd.audit?"},
		{Service, "ovnd.volume", "mean ovnd.volumes?"},
		{Service, "ovnd.ipv6", ""},
		{Service, "ovnd.vip", ""},
		{Service, "ovnd.client-address", ""},
		{Service, "ovnd.client_address", "mean ovnd.client-address?"},
		{Task, "ovnd.client-address", "deploy.labels"},
		{Service, "ovnd.IPv6", "mean ovnd.ipv6?"},
		{Service, "ovnd.ip6", "mean ovnd.ipv6?"},
		{Service, "ovnd.ipv6.enabled", "mean ovnd.ipv6?"},
		{Service, "ovnd.allow6379", "mean ovnd.allow.6379?"},
		{Task, "ovnd.ipv6", "deploy.labels"},
		{Service, "ovnd.deny.80", "ovnd.allow.PORT"},
		{Service, "ovnd.firewall", "ovnd knows ovnd.allow.PORT, "},
		{Service, "ovnd.host-ip.80", "--container-label"},
		{Task, "ovnd.vip", "deploy.labels"},
		{Container, "ovnd.audit", ""},
		{Container, "ovnd.vip", "give it to a service"},
		{Service, "\u200bovnd.vip", "mean ovnd.vip?"},
		{Task, "ovnd.host-\u00adip.80", "mean ovnd.host-ip.80?"},
		{Service, "\u043evnd.allow.80", "mean ovnd.allow.80?"},
		{Service, "ovnd\uff0eegress", "mean ovnd.egress?"},
		{Service, "größe", ""},
		{Network, "ovnd.allow.80", "give it to a service"},
	} {
		got := strings.Join(Warnings(c.place, map[string]string{c.key: "x"}), "")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s at place %d: %q, want %q", c.key, c.place, got, c.want)
		}
	}
}
