package cluster

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/model"
)

func TestSplitHostName(t *testing.T) {
	for value, want := range map[string]netip.AddrPort{
		"swarm.example": netip.AddrPortFrom(loopback, 0), "Swarm.Example.:443": netip.AddrPortFrom(loopback, 443), "manager-1": netip.AddrPortFrom(loopback, 0),
		"": {}, "lo": {}, "lo:2377": {}, "192.0.2.1": {}, "192.0.2.300": {}, "[2001:db8::1]:2377": {}, "fe80::a": {}, "a b": {}, "swarm.example:http": {},
	} {
		if _, port, ok := SplitHostName(value); ok != want.IsValid() || ok && port != want.Port() {
			t.Errorf("%q: port %d, %t", value, port, ok)
		}
	}
}

func TestWarningsLabel(t *testing.T) {
	labels := map[string]string{}
	setWarnings(labels, []string{"first \x1b[2Jone", strings.Repeat("x", model.MaxWarningsLen), "last"})
	var n swarm.Node
	n.Description.Engine.Labels = labels
	if got := strings.Join(model.NodeWarnings(n), "|"); got != "first [2Jone|last" {
		t.Errorf("got %q", got)
	}
}
