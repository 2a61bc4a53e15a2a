package overlay

import (
	"log/slog"
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
)

// A review resets the open connections that rules forbid, and no others.
func TestReviewOfBypasses(t *testing.T) {
	sw, err := dataplane.New(dataplane.Config{NoUnderlay: true, PeerPort: 4789})
	if err != nil {
		t.Fatal(err)
	}
	defer sw.Close()
	var sockets localSockets
	rules := access.NewEnforcer(sw, directory.NewStore(), "", sockets.review, slog.New(slog.DiscardHandler))
	host, balancer := &bypassSource{networkID: "net", sw: sw, rules: rules}, &bypassSource{networkID: "net", sw: sw}
	db, web := netip.MustParseAddrPort("10.0.0.1:80"), netip.MustParseAddrPort("10.0.0.2:80")
	var reset []string
	watch := func(name string, source *bypassSource, to netip.AddrPort) (closed func()) {
		return sockets.watch(&bypass{bypassSource: source, from: netip.MustParseAddr("10.0.0.3"), to: to}, func() { reset = append(reset, name) })
	}
	watch("host to db", host, db)
	watch("host to web", host, web)
	watch("balancer to db", balancer, db)
	watch("closed", host, db)()

	defer rules.Protect("net", db.Addr(), access.Service{ID: "db", HadRules: true})()
	if want := []string{"host to db"}; !slices.Equal(reset, want) {
		t.Errorf("reset %q, want %q", reset, want)
	}
}
