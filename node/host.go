package node

import (
	"context"
	"net"
	"net/netip"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/policy/access"
)

// host implements cluster.Host and overlay.Host, which document the methods.
type host struct{ node *Node }

func (h host) CheckTask(t *model.Task) error            { return h.node.tasks.CheckNew(t) }
func (h host) CheckPorts(ports []directory.Port) error  { return h.node.checkPorts(ports) }
func (h host) FallbackPorts() directory.FallbackMachine { return h.node.overlay.FallbackPorts() }
func (h host) IsHostNetwork(target string) bool         { return h.node.isHostNetwork(target) }
func (h host) MayManage(nodeID string) error            { return h.node.overlay.MayManage(nodeID) }
func (h host) TakeTLS(conn net.Conn) net.Conn           { return h.node.takeGranted(conn) }
func (h host) Warnings() []string                       { return h.node.warningsForManagers() }
func (h host) DiskFails() bool                          { return len(h.node.diskWarnings()) > 0 }
func (h host) InvitationNames() []string                { return h.node.invitationNames() }

func (h host) PinImage(ctx context.Context, req spec.ImageRequest) (image, notice string, err error) {
	return h.node.images.PinImage(ctx, req)
}

func (h host) PeerRestarted(before *directory.Snapshot, vtep netip.Addr) {
	h.node.tasks.ResetForgotten(before, vtep)
}

func (h host) LeaseOwners(records []model.Record, leases []model.Lease) map[string]*policy.Owner {
	return h.node.leaseOwners.Of(records, leases)
}

func (h host) Protocols() map[string]func(net.Conn) {
	n := h.node
	return map[string]func(net.Conn){
		relay.Protocol: n.overlay.AcceptRelay, wire.Protocol: n.acceptGuest, access.Protocol: n.overlay.AcceptRules,
	}
}
