package label

import (
	"strings"
	"testing"
)

func TestLabelsWithoutEffect(t *testing.T) {
	for _, c := range []struct {
		place     Place
		key, want string
	}{
		{OnService, "ovnd.allow.53/udp", ""},
		{OnService, "ovnd.allow.all", ""},
		{OnTask, "ovnd.host-ip.53/udp", ""},
		{OnTask, "ovnd.volumes", ""},
		{OnService, "traefik.http.allow", ""},
		{OnService, "ovn.network", ""},
		{OnService, "owner.audit", ""},
		{OnService, "ovnd", ""},
		{OnService, "ovnd.alow.80", "mean ovnd.allow.80?"},
		{OnService, "ovnd-allow.8000-8099", "mean ovnd.allow.8000-8099?"},
		{OnService, "OVND_ALLOW_80", "mean ovnd.allow.80?"},
		{OnService, "onvd.allow.80", "mean ovnd.allow.80?"},
		{OnService, "ovn.allow.all", "mean ovnd.allow.all?"},
		{OnService, "ovndallow.80", "mean ovnd.allow.80?"},
		{OnService, "com.ovnd.allow.80", "mean ovnd.allow.80?"},
		{OnService, "ovnd.audit.80", "mean ovnd.audit?"},
		{OnService, "ovnd.volume", "mean ovnd.volumes?"},
		{OnService, "ovnd.ipv6", ""},
		{OnService, "ovnd.vip", ""},
		{OnService, "ovnd.client-address", ""},
		{OnService, "ovnd.client_address", "mean ovnd.client-address?"},
		{OnTask, "ovnd.client-address", "deploy.labels"},
		{OnService, "ovnd.IPv6", "mean ovnd.ipv6?"},
		{OnService, "ovnd.ip6", "mean ovnd.ipv6?"},
		{OnService, "ovnd.ipv6.enabled", "mean ovnd.ipv6?"},
		{OnService, "ovnd.allow6379", "mean ovnd.allow.6379?"},
		{OnTask, "ovnd.ipv6", "deploy.labels"},
		{OnService, "ovnd.deny.80", "ovnd.allow.PORT"},
		{OnService, "ovnd.firewall", "ovnd knows ovnd.allow.PORT, "},
		{OnService, "ovnd.allowed-hosts", "ovnd.allow."},
		{OnService, "ovnd.drain", "nearest name is ovnd.drain-delay,"},
		{OnService, Deployed, ""},
		{OnService, "ovnd.host-ip.80", "--container-label"},
		{OnTask, "ovnd.vip", "deploy.labels"},
		{OnContainer, "ovnd.audit", ""},
		{OnContainer, "ovnd.vip", "set it on a service"},
		{OnService, "\u200bovnd.vip", "mean ovnd.vip?"},
		{OnTask, "ovnd.host-\u00adip.80", "mean ovnd.host-ip.80?"},
		{OnService, "\u043evnd.allow.80", "mean ovnd.allow.80?"},
		{OnService, "ovnd\uff0eegress", "mean ovnd.egress?"},
		{OnService, "größe", ""},
		{OnNetwork, "ovnd.allow.80", "set it on a service"},
	} {
		labels, got := map[string]string{c.key: "x"}, ""
		if err := CheckKeys(c.place, labels, nil); err != nil {
			got = err.Error()
		}
		if err := CheckKeys(c.place, labels, labels); err != nil {
			t.Errorf("%s is excused: %v", c.key, err)
		}
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s at place %d: %q, want %q", c.key, c.place, got, c.want)
		}
	}
}
