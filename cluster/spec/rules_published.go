package spec

import (
	"fmt"
	"net/netip"
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// PolicyOf returns a service as rules see it. networks are all of the swarm.
func PolicyOf(s *swarmapi.Service, networks func() ([]*swarmapi.Network, error)) *policy.Service {
	own := policyOf(&s.Spec)
	ipv6, _ := policy.AllowsIPv6(s.Spec.Annotations.Labels)            // Docker or an earlier release may have accepted an invalid value
	balance, _ := directory.BalanceOf(s.Spec.Annotations.Labels)       // the same
	clients, _ := directory.ClientAddressOf(s.Spec.Annotations.Labels) // the same
	own.IPv6, own.Balance, own.ClientAddress = &ipv6, &balance, &clients
	own.StableSlots = new(model.HasStableSlots(s.Spec.Annotations.Labels))
	own.DrainDelay, own.Volumes = new(drainDelayOf(&s.Spec)), VolumePatterns(&s.Spec)
	if clients == directory.ClientAddressProxy {
		own.ProxyPorts = targetPorts(&s.Spec, swarmapi.ProtocolTCP)
	}
	rules, _ := policy.ParseRules(own.Rules()) // an invalid rule lists nothing
	if own.ProxyPorts == nil && !slices.ContainsFunc(rules, func(r policy.Rule) bool { return len(r.Prefixes) > 0 }) {
		return own
	}
	all, _ := networks() // without them all addresses count as outside
	own.Subnets = []netip.Prefix{}
	for _, n := range all {
		isOn := n.Spec.Ingress || slices.Contains(NetworksOf(s), n.ID)
		if !isOn || n.IPAM == nil {
			continue
		}
		for _, config := range n.IPAM.Configs {
			if subnet, err := netip.ParsePrefix(config.Subnet); err == nil {
				own.Subnets = append(own.Subnets, subnet)
			}
		}
	}
	slices.SortFunc(own.Subnets, netip.Prefix.Compare)
	return own
}

// A ruledPort is a published port of a service with its rules.
type ruledPort struct {
	target   policy.Ports
	hostMode bool
	limited  bool // the rules accept only some outside addresses, or would without an audit
}

func ruledPorts(sw *Swarm, s *swarmapi.ServiceSpec) (ports []ruledPort) {
	if s.Endpoint == nil {
		return nil
	}
	own := PolicyOf(&swarmapi.Service{Spec: *s}, sw.Networks)
	rules, _ := policy.ParseRules(own.Rules()) // checkRules reports the error
	for _, p := range s.Endpoint.Ports {
		target := portsOf(p, p.TargetPort)
		limited := own.PublishedTo(rules, target.Protocol, target.First) != nil
		ports = append(ports, ruledPort{target, p.PublishMode == swarmapi.PublishModeHost, limited})
	}
	return ports
}

// portsOf returns one number of a published port as a rule has it.
func portsOf(p *swarmapi.PortConfig, number uint32) policy.Ports {
	return policy.Ports{Protocol: directory.Protocol(p.Protocol).Number(), First: uint16(number), Last: uint16(number)}
}

// warnPublished names the published ports at which rules do not do what they seem to. current is nil for a new
// service.
func warnPublished(sw *Swarm, s, current *swarmapi.ServiceSpec) (texts []string) {
	wasLimited := make(map[policy.Ports]bool)
	if current != nil {
		for _, p := range ruledPorts(sw, current) {
			wasLimited[p.target] = p.limited
		}
	}
	ports, name := ruledPorts(sw, s), s.Annotations.Name
	for _, p := range ports {
		switch {
		case p.limited && hasRules(s):
			texts = append(texts, warnOpenNodes(sw, name, p)...)
		case wasLimited[p.target] && hasRules(current):
			texts = append(texts, fmt.Sprintf("the published port %s of service %s is no longer limited to some addresses: everybody gets in", p.target, name))
		case !p.limited:
			texts = append(texts, warnUnlimited(s, p)...)
		}
	}
	const most = 10 // a range has a warning for each of its ports
	if texts = slices.Compact(texts); len(texts) > most {
		return append(texts[:most], fmt.Sprintf("%d more warnings about the published ports of service %s", len(texts)-most, name))
	}
	return texts
}

// warnUnlimited names the rules that seem to limit a published port.
func warnUnlimited(s *swarmapi.ServiceSpec, p ruledPort) (texts []string) {
	rules, _ := policy.ParseRules(s.Annotations.Labels) // checkRules reports the error
	for _, r := range rules {
		var why string
		switch {
		case r.Any && len(r.Prefixes) > 0 && r.Ports.Contains(p.target.Protocol, p.target.First):
			why = "it lists any"
		case !r.Any && r.Ports == p.target:
			why = "only outside addresses limit them, and only in a label without the source \"any\""
		default:
			continue
		}
		texts = append(texts, fmt.Sprintf("port %s of service %s is published, and label %s does not limit the clients there: %s",
			p.target, s.Annotations.Name, r.Key, why))
	}
	return texts
}

// warnOpenNodes names the nodes that let everybody in at a limited port.
func warnOpenNodes(sw *Swarm, service string, p ruledPort) []string {
	open := sw.nodesWhere(isDocker)
	if len(open) == 0 || p.hostMode { // they get no task
		return nil
	}
	return []string{fmt.Sprintf("%s cannot apply rules to published ports, so everybody reaches port %s of service %s there: "+
		"run ovnd instead of Docker there, or close the published port in a firewall", someNodes(open), p.target, service)}
}
