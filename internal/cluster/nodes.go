package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/cluster/volumes"
	"github.com/ovnd/ovnd/internal/model"
)

// nodeAPI manages the swarm's nodes.
type nodeAPI struct{ *localNode }

// GetNodes lists the swarm's nodes. Filters: name and id (prefixes), label,
// node.label, role, membership.
func (a *nodeAPI) GetNodes(opts swarmbackend.NodeListOptions) ([]swarm.Node, error) {
	accepted := map[string]bool{"name": true, "id": true, "label": true, "role": true, "membership": true, "node.label": true}
	if err := opts.Filters.Validate(accepted); err != nil {
		return nil, err
	}
	f := &swarmapi.ListNodesRequest_Filters{
		NamePrefixes: opts.Filters.Get("name"),
		IDPrefixes:   opts.Filters.Get("id"),
		Labels:       labelFilters(opts.Filters.Get("label")),
		NodeLabels:   labelFilters(opts.Filters.Get("node.label")),
	}
	for _, s := range opts.Filters.Get("role") {
		role, ok := swarmapi.NodeRole_value[strings.ToUpper(s)]
		if !ok {
			return nil, invalid("Invalid role filter: '%s'", s)
		}
		f.Roles = append(f.Roles, swarmapi.NodeRole(role))
	}
	for _, s := range opts.Filters.Get("membership") {
		m, ok := swarmapi.NodeSpec_Membership_value[strings.ToUpper(s)]
		if !ok {
			return nil, invalid("Invalid membership filter: '%s'", s)
		}
		f.Memberships = append(f.Memberships, swarmapi.NodeSpec_Membership(m))
	}
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) ([]swarm.Node, error) {
		resp, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{Filters: f})
		if err != nil {
			return nil, err
		}
		nodes := make([]swarm.Node, 0, len(resp.Nodes))
		for _, n := range resp.Nodes {
			nodes = append(nodes, nodeFromAPI(n))
		}
		return nodes, nil
	})
}

// GetNode returns the node with this ID, name or unique ID prefix.
func (a *nodeAPI) GetNode(input string) (swarm.Node, error) {
	return getOne(a.localNode, nodeKind, input, nodeFromAPI)
}

// nodeFromAPI converts a node. If the node's connection comes from loopback, the result
// has the address that the node advertises.
func nodeFromAPI(n *swarmapi.Node) swarm.Node {
	node := convert.NodeFromGRPC(*n)
	model.MakeNodePrintable(&node)
	if seen, err := netip.ParseAddr(node.Status.Addr); err == nil && seen.IsLoopback() {
		if addr, err := netip.ParseAddr(node.Description.Engine.Labels[spec.LabelAddr]); err == nil {
			node.Status.Addr = addr.String()
		}
	}
	if warnings := model.NodeWarnings(node); len(warnings) > 0 && node.Status.State == swarm.NodeStateReady {
		node.Status.Message = strings.Join(warnings, "; ")
	}
	return node
}

// UpdateNode changes a node's labels, role and availability. version is the version of
// the node that the caller read. A demotion returns when the quorum no longer counts on the node.
func (a *nodeAPI) UpdateNode(input string, version uint64, spec swarm.NodeSpec) error {
	s, err := convert.NodeSpecToGRPC(spec)
	if err != nil {
		return errdefs.InvalidParameter(err)
	}
	return nodeKind.change(a.localNode, input, func(ctx context.Context, ctl swarmapi.ControlClient, n *swarmapi.Node) (any, error) {
		if promoted := s.DesiredRole == swarmapi.NodeRoleManager && n.Spec.DesiredRole != s.DesiredRole; promoted {
			if err := a.checkPromotion(ctx, ctl, n); err != nil {
				return nil, err
			}
		}
		raftNode := a.raftNode() // before this node may stop being a manager
		_, err := ctl.UpdateNode(ctx, &swarmapi.UpdateNodeRequest{
			NodeID:      n.ID,
			Spec:        &s,
			NodeVersion: &swarmapi.Version{Index: version},
		})
		if err == nil && s.DesiredRole == swarmapi.NodeRoleWorker {
			err = a.awaitDemotion(raftNode, n)
		}
		return nil, err
	})
}

// checkPromotion returns an error if a node cannot be a manager.
func (a *nodeAPI) checkPromotion(ctx context.Context, ctl swarmapi.ControlClient, n *swarmapi.Node) error {
	if err := a.host.MayManage(n.ID); err != nil {
		return errdefs.InvalidParameter(err)
	}
	return checkKnowsSlots(spec.NewSwarm(ctx, ctl), n)
}

// RemoveNode removes a node, releases its addresses and has the swarm's keys replaced. A node
// that is not down needs force, and so does one for whose volumes a task waits.
func (a *nodeAPI) RemoveNode(input string, force bool) error {
	return nodeKind.change(a.localNode, input, func(ctx context.Context, ctl swarmapi.ControlClient, found *swarmapi.Node) (any, error) {
		if !force {
			if err := volumes.CheckNonePinned(ctx, ctl, found); err != nil {
				return nil, err
			}
		}
		if found.Spec.DesiredRole == swarmapi.NodeRoleWorker { // the managers refuse the vote of a removed node
			if err := a.awaitDemotion(a.raftNode(), found); err != nil {
				return nil, err
			}
		}
		err := removeAndReplaceKeys(ctx, ctl, &swarmapi.RemoveNodeRequest{NodeID: found.ID, Force: force})
		if err == nil {
			a.reportDockerNode(ctx, ctl, found)
		}
		return nil, err
	})
}

func (a *nodeAPI) reportDockerNode(ctx context.Context, ctl swarmapi.ControlClient, removed *swarmapi.Node) {
	resp, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
	if err != nil {
		return // the new keys exclude it a little later
	}
	if addr := dockerAddr(removed, resp.Nodes); addr.IsValid() {
		a.whileMember(func() { a.hooks.DockerNodeRemoved(addr) })
	}
}

// dockerAddr returns the address of a removed node if it is Docker's, and has not joined again under another ID.
func dockerAddr(removed *swarmapi.Node, members []*swarmapi.Node) netip.Addr {
	addr, _ := netip.ParseAddr(removed.Status.Addr) // else it is invalid
	isSuccessor := func(n *swarmapi.Node) bool {
		return n.ID != removed.ID && (n.Status.Addr == removed.Status.Addr || spec.Hostname(n) == spec.Hostname(removed))
	}
	if nodeFromAPI(removed).Description.Engine.Labels[spec.LabelOvnd] == "true" || slices.ContainsFunc(members, isSuccessor) {
		return netip.Addr{}
	}
	return addr
}

// managerCounts counts the swarm's managers and reports whether this node is a reachable
// one.
func managerCounts(ctx context.Context, ctl swarmapi.ControlClient, self string) (active bool, reachable, unreachable int, err error) {
	resp, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
	if err != nil {
		return false, 0, 0, fmt.Errorf("listing the managers: %w", err)
	}
	for _, n := range resp.Nodes {
		switch {
		case n.ManagerStatus == nil:
		case n.ManagerStatus.Reachability == swarmapi.RaftMemberStatus_REACHABLE:
			reachable++
			active = active || n.ID == self
		case n.ManagerStatus.Reachability == swarmapi.RaftMemberStatus_UNREACHABLE:
			unreachable++
		}
	}
	return active, reachable, unreachable, nil
}

// setWarnings adds as many warnings to a node's labels as fit.
func setWarnings(labels map[string]string, warnings []string) {
	text := ""
	for _, w := range warnings {
		if len(text)+len(w) < model.MaxWarningsLen {
			text += w + "\n"
		}
	}
	if text != "" {
		labels[model.LabelWarnings] = strings.TrimSuffix(text, "\n")
	}
}
