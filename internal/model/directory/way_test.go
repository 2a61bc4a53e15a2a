package directory

import (
	"net/netip"
	"testing"
)

func TestIsDirect(t *testing.T) {
	if !DefaultWay.IsDirect() || !Direct.IsDirect() || Proxied.IsDirect() {
		t.Error("IsDirect is wrong for a way")
	}
}

// TestServiceWay: while an update replaces a service's endpoints, all nodes use the
// same way.
func TestServiceWay(t *testing.T) {
	var endpoints Map[netip.Addr, *Endpoint]
	for i, way := range []Way{Proxied, Direct} {
		ep := &Endpoint{ID: string(rune('a' + i)), Addr: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), ServiceID: "id", ServiceName: "web", Way: way}
		endpoints = endpoints.With(ep.Addr, ep)
	}
	byID, _ := Services(endpoints)
	if s := byID.At("id"); s.Way != Proxied {
		t.Errorf("way %q, want Proxied", s.Way)
	}
}
