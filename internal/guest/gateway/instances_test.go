package gateway_test

import (
	"testing"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

func TestServeNeedsTheInvitationsService(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		m.Swarm.AddService(model.ServiceOutline{Name: "web", Sidecar: true}, "staging")
		g := joinRaw(t, m, types.InviteRequest{Name: "colleague", Networks: []string{"staging"}})
		_, err := g.request(wire.Message{Serve: &wire.Serve{Service: "web"}})
		guesttest.WantError(t, err, cerrdefs.ErrPermissionDenied, "no service")
	})
}
