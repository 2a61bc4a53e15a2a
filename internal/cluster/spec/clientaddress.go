package spec

import (
	"fmt"
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// targetPorts returns the sorted ports of a service's tasks that are published for a protocol.
func targetPorts(s *swarmapi.ServiceSpec, protocol swarmapi.PortConfig_Protocol) (ports []uint16) {
	if s.Endpoint == nil {
		return nil
	}
	for _, p := range s.Endpoint.Ports {
		if p.Protocol == protocol {
			ports = append(ports, uint16(p.TargetPort))
		}
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// warnClientAddress says where the label ovnd.client-address has no effect.
func warnClientAddress(sw *Swarm, s *swarmapi.ServiceSpec) (texts []string) {
	const useProxy = ": use the value proxy-protocol"
	name := "label " + label.ClientAddress.Key
	mode := label.ClientAddress.Of(s.Annotations.Labels)
	effect := "tasks do not see the client's address if they run there, or if the client connects there"
	switch c := s.Task.GetContainer(); {
	case !label.ClientAddress.IsSet(s.Annotations.Labels) || mode == directory.ClientAddressNode:
		return nil
	case s.Endpoint == nil || len(s.Endpoint.Ports) == 0:
		return []string{name + " has no effect without a published port"}
	case mode == directory.ClientAddressProxy:
		effect = "clients that connect there are refused, and no task runs there"
		if forOthers(s) {
			effect = "the tasks there accept a forged PROXY header"
		}
		if len(targetPorts(s, swarmapi.ProtocolUDP)) > 0 {
			texts = append(texts, name+"=proxy-protocol has no effect on UDP ports: only the value keep works for UDP")
		}
	case c != nil && IsSidecar(c.Image):
		return []string{name + "=keep has no effect on sidecars" + useProxy}
	case isInternal(sw, s):
		return []string{name + "=keep cannot show the clients' own addresses, because all networks of the service are internal" + useProxy}
	case c != nil && !isPinned(c.Image): // containers get veth pairs instead
		if bare := sw.nodesWhere(func(n *swarmapi.Node) bool { return inspect.EngineLabel(n, model.EngineLabelTUN) == "false" }); len(bare) > 0 {
			texts = append(texts, fmt.Sprintf("%s=keep has no effect on tasks on %s, which have no TUN device%s", name, someNodes(bare), useProxy))
		}
	}
	if docker := sw.nodesWhere(isDocker); len(docker) > 0 {
		texts = append(texts, fmt.Sprintf("%s cannot apply %s, so %s: that needs ovnd instead of Docker", someNodes(docker), name, effect))
	}
	return texts
}

// isInternal reports whether a service has networks, and none leads to the outside.
func isInternal(sw *Swarm, s *swarmapi.ServiceSpec) bool {
	all, _ := sw.Networks() // without them there is no warning
	own := NetworksOf(&swarmapi.Service{Spec: *s})
	all = slices.DeleteFunc(slices.Clone(all), func(n *swarmapi.Network) bool { return !slices.Contains(own, n.ID) })
	return len(all) > 0 && !slices.ContainsFunc(all, func(n *swarmapi.Network) bool { return !n.Spec.Internal })
}
