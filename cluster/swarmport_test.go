package cluster

import (
	"net"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/swarmkit/v2/manager"
	"google.golang.org/grpc"
)

// TestManagerFields holds what remoteServer relies on against SwarmKit.
func TestManagerFields(t *testing.T) {
	for name, want := range map[string]reflect.Type{
		"server":         reflect.TypeFor[*grpc.Server](),
		"remoteListener": reflect.TypeFor[chan net.Listener](),
	} {
		if f, ok := reflect.TypeFor[manager.Manager]().FieldByName(name); !ok || f.Type != want {
			t.Errorf("SwarmKit's manager has no field %s of type %s", name, want)
		}
	}
}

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
	setWarnings(labels, []string{"first \x1b[2Jone", strings.Repeat("x", maxWarningsLen), "last"})
	var n swarm.Node
	n.Description.Engine.Labels = labels
	if got := strings.Join(Warnings(n), "|"); got != "first [2Jone|last" {
		t.Errorf("got %q", got)
	}
}
