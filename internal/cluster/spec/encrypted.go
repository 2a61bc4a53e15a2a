package spec

import (
	"fmt"
	"slices"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model/directory"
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
func (sw *Swarm) CheckAllOvnd(what, remedy string) error {
	foreign, err := sw.dockerNodes()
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

// checkEncrypted refuses to put a service on an encrypted network while the swarm has a
// Docker node. It ignores networks that the service already uses, so that the service
// can still be changed.
func checkEncrypted(sw *Swarm, s *swarmapi.ServiceSpec, current *swarmapi.Service) error {
	nets, err := sw.Networks()
	if err != nil {
		return err
	}
	for _, n := range nets {
		joins := current == nil || !onNetwork(&current.Spec, n.ID)
		if IsEncrypted(n) && onNetwork(s, n.ID) && joins {
			return sw.CheckAllOvnd("network "+n.Spec.Annotations.Name+" is encrypted", "use a network without --opt "+directory.OptionEncrypted)
		}
	}
	return nil
}

func onNetwork(s *swarmapi.ServiceSpec, id string) bool {
	on := func(n *swarmapi.NetworkAttachmentConfig) bool { return n.Target == id }
	return slices.ContainsFunc(s.Task.Networks, on) || slices.ContainsFunc(s.Networks, on)
}
