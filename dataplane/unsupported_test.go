package dataplane

import (
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestWarningsAboutUnsupportedPackets(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.star()
		r.balance("10.0.0.20")
		r.SetNetwork(&directory.Snapshot{ID: "bridge", VNI: rigVNI + 1, Bridge: true, Subnets: r.snap.Subnets})
		for _, c := range []struct{ network, packet, event, warning string }{
			{"net", "udp 10.0.0.9:1 > 10.0.0.20:2", "drop spoofed_source 3", "not its address"},
			{"net", "SYN 10.0.0.2:1 > 10.9.0.9:2", "drop no_route 3", "has no routers"},
			{"net", "ACK 10.0.0.2:1 > 10.9.0.9:2", "drop no_route 3", ""},
			{"net", "udp 10.0.0.2:1 > 239.1.1.1:2", "drop multicast 3", "no multicast or broadcast"},
			{"net", "udp [fd00::2]:1 > [ff05::2]:2", "drop multicast 3", "no IPv6 multicast"},
			{"net", "igmp 10.0.0.2 > 224.0.0.22", "drop multicast 3", ""},
			{"net", "gre 10.0.0.2 > 10.0.0.100", "lb: gre", "VIP of a service"},
			{"net", "ask 10.0.0.9 > 10.0.0.9", "", "not its address"},
			{"star", "gre 10.0.0.2 > 203.0.113.7", "hub: gre", "which is outside"},
			{"star", "udp 10.0.0.2:1 > 239.1.1.1:2", "drop multicast 3", ""},
			{"bridge", "SYN 10.0.0.2:1 > 10.9.0.9:2", "drop no_route 3", ""},
			{"bridge", "ask 10.0.0.9 > 10.0.0.9", "drop spoofed_source 3", "needs NET_ADMIN"},
			{"bridge", "answer fd00::9 > fd00::3", "", "needs NET_ADMIN"},
			{"unknown", "ask 10.0.0.2 > 10.0.0.9", "drop no_network 3", ""},
		} {
			p := r.port("a", "10.0.0.2", PortConfig{NetworkID: c.network, Host: r.host(lan.Profile{Multicast: true})})
			r.send(p, times(3, c.packet)...)
			events, warning, warned := strings.Cut(strings.Join(r.collect(), ", "), "warning: ")
			if !strings.HasPrefix(events, c.event) || !strings.Contains(warning, c.warning) || warned != (c.warning != "") {
				t.Errorf("%+v: events %q, warning %q", c, events, warning)
			}
			p.Close()
		}
		for why, tag := range map[string][]byte{"vlan": {0x81, 0, 0, 7}, "ethertype": {0x88, 0xcc}} {
			p := r.port("a", "10.0.0.2", PortConfig{Host: r.host(lan.Profile{})})
			for range 3 {
				r.write(p, withMeta(slices.Insert(buildFrame(udpOut), 12, tag...)))
			}
			r.expect("drop "+why+" 3", "warning: its frames have VLAN tags or a protocol other than IP and ARP")
			p.Close()
		}
	})
}
