package spec

import (
	"context"
	"fmt"
	"slices"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/discovery/directory"
)

// Only ovnd nodes can be connected by encrypted networks: Docker uses the kernel's
// IPsec, which needs root. Packets between the two kinds of nodes would be dropped, so
// requests that would lead to this are refused.

// IsEncrypted reports whether a network has the option encrypted, with any value, as
// Docker does.
func IsEncrypted(n *swarmapi.Network) bool {
	for _, d := range []*swarmapi.Driver{n.Spec.DriverConfig, n.DriverState} {
		if d == nil {
			continue
		}
		if _, ok := d.Options[directory.OptionEncrypted]; ok {
			return true
		}
	}
	return false
}

// CheckAllOvnd returns an error if the swarm has a Docker node, even one that is down.
// The message begins with what, the refused request, and offers remedy as an
// alternative to removing that node.
func CheckAllOvnd(ctx context.Context, ctl swarmapi.ControlClient, what, remedy string) error {
	foreign, err := dockerNodes(ctx, ctl)
	if err != nil || len(foreign) == 0 {
		return err
	}
	name, more := foreign[0].Description.Hostname, ""
	if len(foreign) > 1 {
		more = fmt.Sprintf(" (nor are %d others)", len(foreign)-1)
	}
	return errdefs.Conflict(fmt.Errorf("%s: node %s (%s) is not an ovnd node%s and cannot decrypt ovnd's packets, and ovnd never sends an encrypted network's traffic in clear text: remove the node from the swarm, or %s",
		what, name, foreign[0].ID, more, remedy))
}

// checkServiceNetworks refuses to put a service on an encrypted network while the swarm
// has a Docker node. It ignores networks that the service already uses, so that the
// service can still be changed.
func checkServiceNetworks(ctx context.Context, ctl swarmapi.ControlClient, nets []*swarmapi.Network, wanted []swarm.NetworkAttachmentConfig, current *swarmapi.Service) error {
	for _, n := range nets {
		asked := slices.ContainsFunc(wanted, func(w swarm.NetworkAttachmentConfig) bool { return w.Target == n.ID })
		if !asked || !IsEncrypted(n) || onNetwork(current, n.ID) {
			continue
		}
		name := n.Spec.Annotations.Name
		return CheckAllOvnd(ctx, ctl, fmt.Sprintf("network %s is encrypted", name), "use a network without --opt "+directory.OptionEncrypted)
	}
	return nil
}

// onNetwork reports whether s, which may be nil, is on the network.
func onNetwork(s *swarmapi.Service, id string) bool {
	if s == nil {
		return false
	}
	on := func(n *swarmapi.NetworkAttachmentConfig) bool { return n.Target == id }
	return slices.ContainsFunc(s.Spec.Task.Networks, on) || slices.ContainsFunc(s.Spec.Networks, on)
}
