package directory

import (
	"errors"
	"net/netip"
	"testing"
)

// A program that was written for an earlier release builds a snapshot.
func TestReleasedNamesWork(t *testing.T) {
	mac, macErr := ParseUnicastMAC("02:42:0a:00:00:03")
	way, wayErr := ParseWay("direct")
	opts, err := ParseOptions(map[string]string{OptionMTU: "1300"})
	if err := errors.Join(macErr, wayErr, err); err != nil || mac[5] != 3 || way != Direct || opts.MTU != 1300 {
		t.Fatal(mac, way, opts, err)
	}
	ep := &Endpoint{Name: CleanHostname("web"), NodeID: NewName(), Addr: netip.MustParseAddr("10.0.0.3"), ServiceID: "id", ServiceName: "web"}
	if ep.Name != "web" || IsDocker(ep.NodeID) || StandIns(80)[0] != 8080 {
		t.Errorf("%+v; fallback ports %v", ep, StandIns(80))
	}
	builder, editor, store, snap := NewBuilder(1), NewEditor[netip.Addr, *Endpoint](1), NewStore(), &Snapshot{Version: 1, ID: "id", Name: "net"}
	builder.Set(ep)
	builder.Fill(snap)
	store.Publish(snap)
	editor.Set(ep.Addr, ep)
	found, ok, err := FindNetwork(store.Networks(), "net", func(s *Snapshot) (string, string) { return s.ID, s.Name })
	if !ok {
		t.Fatal("the network is not found:", err)
	}
	for i, endpoints := range []Map[netip.Addr, *Endpoint]{found.Endpoints, editor.Map(), MapOf(map[netip.Addr]*Endpoint{ep.Addr: ep})} {
		if byID, _ := Services(endpoints); byID.At("id") == nil {
			t.Errorf("map %d has no service", i)
		}
	}
}
