package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/node/workload"
)

// replacingSandbox returns a sandbox that is to take a service's place, and its first attachment to
// one of the service's networks.
func (n *Node) replacingSandbox(id string, target types.ReplaceTarget) (*workload.Task, cluster.Attachment, error) {
	t := n.tasks.Task(id)
	if t == nil {
		return nil, cluster.Attachment{}, cerrdefs.ErrNotFound.WithMessage("no sandbox has the ID " + id)
	}
	for _, att := range t.Attachments() {
		if slices.Contains(target.Networks, att.Network.Name) {
			return t, att, nil
		}
	}
	return nil, cluster.Attachment{}, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(
		"sandbox %s is on no network of service %s: add --network with one of %s", t.Name(), target.Service, strings.Join(target.Networks, ", ")))
}

// sandboxDial returns a function that connects to the ports of a sandbox's attachment.
func (n *Node) sandboxDial(att cluster.Attachment) func(ctx context.Context, network string, port uint16) (net.Conn, error) {
	return func(ctx context.Context, network string, port uint16) (net.Conn, error) {
		m := n.current()
		if m == nil {
			return nil, overlay.ErrLeftSwarm
		}
		return m.DialTask(ctx, network, netip.AddrPort{}, att.Network.ID, netip.AddrPortFrom(att.Addrs[0].Addr(), port))
	}
}

// leaser implements overlay.Leaser.
type leaser struct{ *cluster.Cluster }

func (l leaser) ServiceNetwork(ctx context.Context, service, target string) (id string, err error) {
	s, err := l.GetService(service, false)
	if err != nil {
		return "", err
	}
	nw, err := l.GetNetwork(ctx, target)
	if err != nil {
		return "", err
	}
	if !slices.ContainsFunc(s.Spec.TaskTemplate.Networks, func(c swarm.NetworkAttachmentConfig) bool { return c.Target == nw.ID }) {
		return "", nil
	}
	return nw.ID, nil
}
