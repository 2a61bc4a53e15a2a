package dataplane

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A switch without an underlay sends to the uplink what no port of its own has, whether the directory
// knows the address or not, and whether the network is encrypted or not.
func TestUplink(t *testing.T) {
	t.Parallel()
	w := &world{t: t, Lab: lab.New(t), snaps: make(map[string]*directory.Snapshot)}
	n := w.node(w.Host("guest"), "192.0.2.1", Config{NoUnderlay: true})
	w.network("net", 1, 1400, "10.10.0.0/24")
	a, b := n.sandbox("sa", "net", "10.10.0.2/24"), n.sandbox("sb", "net", "10.10.0.3/24")
	known, unknown := netip.MustParseAddr("10.10.0.7"), netip.MustParseAddr("10.10.0.8")
	w.publish("net", func(s *directory.Snapshot) {
		s.Encrypted = true
		s.Endpoints = s.Endpoints.With(known, &directory.Endpoint{ID: "far", Addr: known, VTEP: netip.MustParseAddr("192.0.2.9")})
	})
	uplink := n.stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{netip.MustParseAddr("10.10.0.254")}, Hub: true}, false)
	for _, to := range []netip.Addr{known, unknown, b.addr} {
		if err := a.tryPing(to, lab.Ping{Size: 1400, DF: true}, testTimeout); err != nil {
			t.Errorf("ping of %s: %v", to, err)
		}
	}
	if uplink.count(known.String()) == 0 || uplink.count(unknown.String()) == 0 || uplink.count(b.addr.String()) > 0 {
		t.Error("the uplink must get the packets to other machines, and only those")
	}
	if at := n.sw.UnderlayAddr(); at.IsValid() {
		t.Errorf("the switch listens on %s", at)
	}
	w.checkLedgers()
}

func TestMulticastViaUplink(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const out, in = "udp 10.0.0.2:1 > 239.1.1.1:2", "udp 10.0.0.20:1 > 239.1.1.1:2"
		uplink := &StackPort{r.stack("uplink", "10.0.0.1", StackPortConfig{Hub: true})}
		r.change(func(s *directory.Snapshot) { s.Multicast = true })
		a := r.stack("a", "10.0.0.2", StackPortConfig{Multicast: true})
		r.stack("b", "10.0.0.3", StackPortConfig{})
		r.send(a, out, out+" 2000")
		r.expect("uplink: "+out, "drop too_big 1")
		uplink.InjectCopy(ipOf("10.0.0.2"), withMeta(build(in)))
		uplink.InjectCopy(ipOf("10.0.0.3"), withMeta(build(in)))
		uplink.InjectCopy(ipOf("10.0.0.2"), withMeta(build(udpIn)))
		uplink.InjectCopy(ipOf("10.0.0.2"), nil)
		r.expect("a: "+in, "drop no_member 1", "drop multicast 1", "drop malformed 1")
	})
}
