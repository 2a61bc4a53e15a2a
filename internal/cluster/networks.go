package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/allocator/networkallocator"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// createTimeout limits the allocation of a network. It takes milliseconds, and SwarmKit
// does not report a failure.
const createTimeout = 5 * time.Second

// networkAPI manages the swarm's networks. A worker knows only the networks of its
// tasks and attachments.
type networkAPI struct {
	*localNode
	attachments *attachments
}

// CreateNetwork creates a network and returns its ID when the swarm has allocated it.
// The warning, if not empty, is for the user.
func (a *networkAPI) CreateNetwork(ctx context.Context, req network.CreateRequest) (id, warning string, err error) {
	if _, err := a.controlClient(); err != nil {
		return "", "", err
	}
	warnings, err := checkNetworkRequest(&req)
	if err != nil {
		return "", "", err
	}
	id, err = onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (string, error) {
		sw := spec.NewSwarm(ctx, ctl)
		nets, err := networkKind.list(ctx, ctl, mayConflict(&req))
		if err != nil {
			return "", err
		}
		if err := cmp.Or(checkNetworkConflicts(&req, nets), checkEncryptable(&req, sw)); err != nil {
			return "", err
		}
		wanted := convert.BasicNetworkCreateToGRPC(req)
		spec.HideOptions(&wanted)
		created, err := ctl.CreateNetwork(ctx, &swarmapi.CreateNetworkRequest{Spec: &wanted})
		if err != nil {
			return "", err
		}
		n, err := a.waitAllocated(ctx, ctl, created.Network.ID, &req)
		if err != nil {
			return "", err
		}
		warnings = slices.Concat(warnings, hidesNodes(sw, n), sw.WarnOptions(req.Options))
		if req.Ingress {
			if err := attachNodes(ctx, ctl); err != nil {
				warnings = append(warnings, fmt.Sprintf("some nodes serve published ports only after a restart: %v", err))
			}
		}
		return created.Network.ID, nil
	})
	return id, strings.Join(warnings, "\n"), err
}

// attachNodes makes the allocator give each node its address on a new ingress network.
// The allocator checks nodes when they are updated, not when a network is created, so
// attachNodes updates them without a change. A conflict means that another update has
// just happened.
func attachNodes(ctx context.Context, ctl swarmapi.ControlClient) error {
	resp, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
	if err != nil {
		return err
	}
	var errs []error
	for _, n := range resp.Nodes {
		_, err := ctl.UpdateNode(ctx, &swarmapi.UpdateNodeRequest{NodeID: n.ID, NodeVersion: &n.Meta.Version, Spec: &n.Spec})
		if err != nil && !isNotFound(err) && !isOutOfSequence(err) {
			errs = append(errs, fmt.Errorf("node %s: %w", n.ID, err))
		}
	}
	return errors.Join(errs...)
}

// hidesNodes returns a warning if a node's own address is in the network's subnet. The
// allocator takes subnets from 10.0.0.0/8 without checking the machines' addresses.
func hidesNodes(sw *spec.Swarm, n *swarmapi.Network) []string {
	nodes, err := sw.Nodes()
	if err != nil {
		return nil
	}
	for _, ic := range n.IPAM.Configs {
		subnet, _ := netip.ParsePrefix(ic.Subnet)
		for _, node := range nodes {
			if addr, err := netip.ParseAddr(node.Status.Addr); err == nil && subnet.Contains(addr) && node.Description != nil {
				return []string{fmt.Sprintf("subnet %s contains the address %s of node %s: tasks on network %s cannot reach the machines there",
					subnet, addr, node.Description.Hostname, n.Spec.Annotations.Name)}
			}
		}
	}
	return nil
}

// waitAllocated waits until the network is allocated, and removes it on a timeout.
func (a *networkAPI) waitAllocated(ctx context.Context, ctl swarmapi.ControlClient, id string, req *network.CreateRequest) (*swarmapi.Network, error) {
	ctx, cancel := context.WithTimeout(ctx, createTimeout)
	defer cancel()
	for pause := backoff.New(2*time.Millisecond, 100*time.Millisecond); ctx.Err() == nil; pause.Wait(ctx) {
		resp, err := ctl.GetNetwork(ctx, &swarmapi.GetNetworkRequest{NetworkID: id})
		if err == nil && allocated(resp.Network) {
			return resp.Network, nil
		}
		if err != nil && isNotFound(err) {
			return nil, fmt.Errorf("network %s was removed while it was being created", req.Name)
		}
	}
	removeCtx, cancelRemove := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancelRemove()
	if _, err := ctl.RemoveNetwork(removeCtx, &swarmapi.RemoveNetworkRequest{NetworkID: id}); err != nil && !isNotFound(err) {
		a.log.Warn("cannot remove a network that was not allocated: remove it by hand", "network", id, "error", err)
	}
	if req.IPAM == nil || len(req.IPAM.Config) == 0 {
		return nil, errdefs.Unavailable(fmt.Errorf("the swarm has no subnet for network %s: its address pool is used up or its leading manager is overloaded; remove networks that are not needed, or name a subnet with --subnet", req.Name))
	}
	return nil, errdefs.Unavailable(fmt.Errorf("the swarm could not allocate subnet %s for network %s: another network may have taken it meanwhile, or the leading manager is overloaded", req.IPAM.Config[0].Subnet, req.Name))
}

func allocated(n *swarmapi.Network) bool {
	return n.DriverState != nil && n.IPAM != nil && len(n.IPAM.Configs) > 0
}

// GetNetworks returns the networks that this node knows, sorted by name: all networks
// of the swarm on a manager, those in use on a worker. Containers and peers are
// missing, because the node adds them. [networkAPI.NetworkStatus] has the status.
func (a *networkAPI) GetNetworks(ctx context.Context) ([]network.Inspect, error) {
	return a.MatchNetworks(ctx, "")
}

// MatchNetworks is GetNetworks, but may leave out the networks that have neither the name term nor an ID that begins
// with it. Its time does not grow with the number of other networks.
func (a *networkAPI) MatchNetworks(ctx context.Context, term string) ([]network.Inspect, error) {
	nets, err := a.apiNetworks(ctx, term)
	if err != nil {
		return nil, err
	}
	out := make([]network.Inspect, 0, len(nets))
	for _, n := range nets {
		ni, err := convert.NetworkInspectFromGRPC(*spec.ShowOptions(n))
		if err != nil {
			return nil, fmt.Errorf("network %s: %w", n.ID, err)
		}
		out = append(out, ni)
	}
	return out, nil
}

// GetNetwork returns the network with this ID, name or ID prefix, in this order. On a
// manager it also finds, by name, SwarmKit's placeholders for each host's own networks,
// because the docker CLI requests the ID of "bridge" before it creates a service on it.
func (a *networkAPI) GetNetwork(ctx context.Context, input string) (network.Inspect, error) {
	nets, err := a.knownNetworks(ctx, input)
	if err != nil {
		return network.Inspect{}, err
	}
	n, err := spec.PickNetwork(usersOnly(nets), input)
	if err != nil {
		i := slices.IndexFunc(nets, func(n *swarmapi.Network) bool { return n.Spec.Annotations.Name == input })
		if i < 0 || !isNotFound(err) {
			return network.Inspect{}, err
		}
		n = nets[i]
	}
	return convert.NetworkInspectFromGRPC(*spec.ShowOptions(n))
}

// RemoveNetwork removes the network with this ID, name or ID prefix.
func (a *networkAPI) RemoveNetwork(ctx context.Context, input string) error {
	_, err := onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.RemoveNetworkResponse, error) {
		nets, err := matchNetworks(ctx, ctl, input)
		if err != nil {
			return nil, err
		}
		n, err := spec.PickNetwork(usersOnly(nets), input)
		if err != nil {
			return nil, err
		}
		return removeNetwork(ctx, ctl, n)
	})
	return err
}

// Networks returns the networks that this node uses, through an attachment or an
// address of its own, except those that ovnd does not support.
func (a *networkAPI) Networks() []model.Network {
	byID := make(map[string]model.Network)
	a.mu.RLock()
	for _, lb := range a.nodeState.LoadBalancers {
		byID[lb.Network.ID] = lb.Network
	}
	a.mu.RUnlock()
	for _, att := range a.attachments.list() {
		byID[att.Network.ID] = att.Network
	}
	out := make([]model.Network, 0, len(byID))
	for _, n := range byID {
		out = append(out, n)
	}
	slices.SortFunc(out, func(a, b model.Network) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// matchNetworks returns the networks whose name is term, or whose ID begins with it. SwarmKit has an index for each.
func matchNetworks(ctx context.Context, ctl swarmapi.ControlClient, term string) ([]*swarmapi.Network, error) {
	byPrefix, err := networkKind.list(ctx, ctl, filter{IDPrefixes: []string{term}})
	if err != nil || term == "" {
		return byPrefix, err
	}
	byName, err := networkKind.list(ctx, ctl, filter{Names: []string{term}})
	return append(byPrefix, slices.DeleteFunc(byName, func(n *swarmapi.Network) bool { return strings.HasPrefix(n.ID, term) })...), err
}

// knownNetworks returns the networks known here, with SwarmKit's placeholders. A manager returns those of matchNetworks.
func (a *networkAPI) knownNetworks(ctx context.Context, term string) ([]*swarmapi.Network, error) {
	if _, err := a.controlClient(); err == nil {
		return onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) ([]*swarmapi.Network, error) {
			return matchNetworks(ctx, ctl, term)
		})
	}
	var nets []*swarmapi.Network
	for _, n := range a.Networks() {
		nets = append(nets, spec.NetworkToAPI(n))
	}
	return nets, nil
}

// apiNetworks is knownNetworks without SwarmKit's placeholders, sorted by name.
func (a *networkAPI) apiNetworks(ctx context.Context, term string) ([]*swarmapi.Network, error) {
	nets, err := a.knownNetworks(ctx, term)
	if err != nil {
		return nil, err
	}
	nets = usersOnly(nets)
	slices.SortFunc(nets, func(a, b *swarmapi.Network) int {
		return strings.Compare(a.Spec.Annotations.Name, b.Spec.Annotations.Name)
	})
	return nets, nil
}

// usersOnly removes SwarmKit's placeholders for each host's own networks.
func usersOnly(nets []*swarmapi.Network) []*swarmapi.Network {
	return slices.DeleteFunc(slices.Clone(nets), func(n *swarmapi.Network) bool {
		return n.Spec.Annotations.Labels[networkallocator.PredefinedLabel] == "true"
	})
}

// mayBeUnknownName reports whether a worker knows target only as the start of an ID. A network with that
// name would come first, but only the managers know all names.
func (a *networkAPI) mayBeUnknownName(target string) bool {
	if _, err := a.controlClient(); err == nil {
		return false
	}
	known := a.Networks()
	return !slices.ContainsFunc(known, func(n model.Network) bool { return n.Name == target || n.ID == target }) &&
		slices.ContainsFunc(known, func(n model.Network) bool { return strings.HasPrefix(n.ID, target) })
}

// checkTarget checks an attachment as far as this node can, because the allocator does
// not report errors. It returns target, or the full ID for an ID prefix, which managers
// do not accept.
func (a *networkAPI) checkTarget(ctx context.Context, target string, addrs []string) (string, error) {
	nets, err := a.apiNetworks(ctx, target)
	if err != nil {
		return "", err
	}
	n, err := spec.PickNetwork(nets, target)
	if err != nil && !isNotFound(err) {
		return "", err
	}
	if n != nil && spec.IsEncrypted(n) {
		if err := a.checkPeers(ctx); err != nil {
			return "", err
		}
	}
	for _, s := range addrs {
		addr, err := netip.ParseAddr(s)
		if err != nil || !addr.Is4() {
			return "", invalid("invalid IP address %q: want an IPv4 address of the network", s)
		}
		if n == nil {
			continue // a worker does not know the network before its first attachment
		}
		if err := a.checkStaticAddr(ctx, n, addr); err != nil {
			return "", err
		}
	}
	if n != nil && n.Spec.Annotations.Name != target {
		target = n.ID
	}
	return target, nil
}

// checkPeers refuses an attachment to an encrypted network in a swarm with a Docker
// node. Only managers know the nodes.
func (a *networkAPI) checkPeers(ctx context.Context) error {
	ctl, err := a.controlClient()
	if err != nil {
		return nil // a worker cannot list the nodes
	}
	return spec.NewSwarm(ctx, ctl).CheckAllOvnd("it is encrypted", "use a network without --opt "+directory.OptionEncrypted)
}

func (a *networkAPI) checkStaticAddr(ctx context.Context, n *swarmapi.Network, addr netip.Addr) error {
	if n.IPAM == nil || len(n.IPAM.Configs) == 0 {
		return nil
	}
	if err := checkHostAddr(n, addr); err != nil {
		return err
	}
	ctl, err := a.controlClient()
	if err != nil {
		return nil // a worker cannot list the tasks
	}
	return checkTaken(ctx, ctl, spec.NewSwarm(ctx, ctl), n, []netip.Addr{addr}, func(*swarmapi.Service, *swarmapi.Task) bool { return false })
}
