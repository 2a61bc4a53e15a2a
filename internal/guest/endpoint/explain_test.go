package endpoint

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A ruledHost finds all TCP ports closed. Rules forbid port 1.
type ruledHost struct{ Host }

func (ruledHost) DialContext(_ context.Context, network string, _ netip.AddrPort) (net.Conn, error) {
	if network == "tcp" {
		return nil, syscall.ECONNREFUSED
	}
	c, _ := net.Pipe()
	return c, nil
}

func (ruledHost) Explain(_ context.Context, _ uint8, to netip.AddrPort) string {
	return map[uint16]string{1: "the rule"}[to.Port()]
}

func TestDialNamesTheRule(t *testing.T) {
	addrs := []netip.Addr{netip.MustParseAddr("10.0.0.1")}
	for _, network := range []string{"tcp", "udp"} {
		_, err := dialInside(t.Context(), ruledHost{}, network, addrs, 1)
		if !errors.Is(err, neterr.ErrForbidden) || !errors.Is(err, syscall.ECONNREFUSED) || !strings.Contains(err.Error(), "the rule") {
			t.Errorf("%s to a forbidden port: %v", network, err)
		}
		if _, err := dialInside(t.Context(), ruledHost{}, network, addrs, 2); errors.Is(err, neterr.ErrForbidden) {
			t.Errorf("%s to another port: %v", network, err)
		}
	}
}

type fixedNetworks struct {
	Networks
	snap *directory.Snapshot
}

func (n fixedNetworks) Snapshots(context.Context) ([]*directory.Snapshot, error) {
	return []*directory.Snapshot{n.snap}, nil
}

func (fixedNetworks) IsDefault() bool { return false }

func TestDialNamesTheOverlap(t *testing.T) {
	var warning string
	e := &Endpoint{
		Networks: fixedNetworks{snap: &directory.Snapshot{Name: "app", Subnets: []directory.Subnet{{Prefix: netip.MustParsePrefix("10.0.1.0/24")}}}},
		Egress:   func(string, netip.AddrPort) (netip.AddrPort, bool) { return netip.AddrPort{}, false },
		Warn:     func(text string) { warning = text },
	}
	_, err := e.dialOutside(t.Context(), "tcp", []netip.Addr{netip.MustParseAddr("10.0.1.7")}, 80)
	if !errors.Is(err, neterr.ErrForbidden) || !strings.Contains(warning, "10.0.1.7 is in the subnet of network app") {
		t.Errorf("error %v, warning %q", err, warning)
	}
}
