package gateway_test

import (
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// Broadcasts would tell a guest with --allow of services that its invitation does not name.
func TestGuestForOnePortHearsNoBroadcast(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddNetwork(model.Network{Name: "lan", Labels: map[string]string{directory.LabelMulticast: "true"}}, "10.77.0.0/24")
	m.Swarm.AddService(model.ServiceOutline{Name: "web"}, "lan")
	broadcast := netip.MustParseAddr("10.77.0.255")
	listen := func(name string, allow ...string) (heard *atomic.Int32) {
		e, err := m.Join(types.InviteRequest{Name: name, Networks: []string{"lan"}, Allow: allow}).AttachMulticast(t.Context(), "lan")
		guesttest.Check(t, err)
		heard = new(atomic.Int32)
		e.SetDeliver(func(frame []byte, _ int) {
			if inner, isCopy := wire.UnwrapCopy(frame); isCopy && encap.IPv4(inner[pkt.MetaLen:]).Dst() == broadcast {
				heard.Add(1)
			}
		})
		return heard
	}
	limited, open := listen("contractor", "web:80"), listen("colleague")
	sender, err := m.Join(types.InviteRequest{Name: "sender", Networks: []string{"lan"}}).AttachMulticast(t.Context(), "lan")
	guesttest.Check(t, err)
	eventually.Within(guesttest.Patience).True(t, "a guest without limits hears broadcasts", func() bool {
		sender.Send([][]byte{guesttest.Datagram(sender.Addr().Addr(), broadcast, 100)})
		return open.Load() >= 10
	})
	if n := limited.Load(); n > 0 {
		t.Errorf("the guest with --allow has heard %d broadcasts", n)
	}
}
