package spec

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// PolicyOf returns a service as rules see it. networks are all of the swarm.
func PolicyOf(s *swarmapi.Service, networks func() ([]*swarmapi.Network, error)) *policy.Service {
	own := policyOf(&s.Spec)
	ipv6 := label.IPv6.Of(s.Spec.Annotations.Labels)
	balance := label.Balance.Of(s.Spec.Annotations.Labels)
	clients := label.ClientAddress.Of(s.Spec.Annotations.Labels)
	own.IPv6, own.Balance, own.ClientAddress = &ipv6, &balance, &clients
	own.StableSlots = new(label.StableSlots.Of(s.Spec.Annotations.Labels))
	own.DrainDelay, own.Volumes = new(drainDelayOf(&s.Spec)), VolumePatterns(&s.Spec)
	own.DefaultDrainDelay = model.DefaultDrainDelayOf(s.Spec.Annotations.Labels)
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
		ipam := cmp.Or(n.IPAM, n.Spec.IPAM) // a stack is checked before its networks exist
		if !isOn || ipam == nil {
			continue
		}
		for _, config := range ipam.Configs {
			if subnet, err := netip.ParsePrefix(config.Subnet); err == nil {
				own.Subnets = append(own.Subnets, subnet)
			}
		}
	}
	slices.SortFunc(own.Subnets, netip.Prefix.Compare)
	return own
}

// mostPorts limits the messages about a service's published ports: a range has one for each of its ports.
const mostPorts = 10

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

// warnPublished names the published ports that an update opens by removing their rules. current is nil for a new service.
func warnPublished(sw *Swarm, s, current *swarmapi.ServiceSpec) (texts []string) {
	wasLimited := make(map[policy.Ports]bool)
	if current != nil && hasRules(current) {
		for _, p := range ruledPorts(sw, current) {
			wasLimited[p.target] = p.limited
		}
	}
	name := s.Annotations.Name
	for _, p := range ruledPorts(sw, s) {
		switch {
		case p.limited && hasRules(s):
			texts = append(texts, warnDockerEntries(sw, name, p)...)
		case wasLimited[p.target]:
			texts = append(texts, fmt.Sprintf("the published port %s of service %s is no longer limited to some addresses: everybody gets in", p.target, name))
		}
	}
	if texts = slices.Compact(texts); len(texts) > mostPorts {
		return append(texts[:mostPorts], fmt.Sprintf("%d more warnings about the published ports of service %s", len(texts)-mostPorts, name))
	}
	return texts
}

// warnDockerEntries names the nodes that cannot serve a limited port.
func warnDockerEntries(sw *Swarm, service string, p ruledPort) []string {
	unable := sw.nodesWhere(isDocker)
	if len(unable) == 0 || p.hostMode { // they get no task
		return nil
	}
	return []string{fmt.Sprintf("%s cannot apply rules to published ports, so nobody reaches port %s of service %s there: "+
		"let the listed clients connect to ovnd's nodes", someNodes(unable), p.target, service)}
}

// A slip is a rule that leaves a published port open, although it may be meant to close it.
type slip struct {
	ports  policy.Ports // of the rule, or of the port's target
	misses bool         // the rule covers no published port
	err    error
}

// checkPublishedRules refuses the slips of a spec, except those that the spec before it has too.
func checkPublishedRules(sw *Swarm, s, before *swarmapi.ServiceSpec) error {
	known := make(map[slip]bool)
	for _, old := range slipsOf(sw, before) {
		known[slip{ports: old.ports, misses: old.misses}] = true
	}
	slips := slices.DeleteFunc(slipsOf(sw, s), func(s slip) bool { return known[slip{ports: s.ports, misses: s.misses}] })
	var p problems
	for _, s := range slips[:min(len(slips), mostPorts)] {
		p.add(errdefs.InvalidParameter(s.err))
	}
	return p.err()
}

func slipsOf(sw *Swarm, s *swarmapi.ServiceSpec) (slips []slip) {
	rules, _ := policy.ParseRules(s.Annotations.Labels) // checkRules reports the error
	if s.Endpoint == nil || len(rules) == 0 || s.Task.GetContainer() == nil {
		return nil
	}
	own, seen := PolicyOf(&swarmapi.Service{Spec: *s}, sw.Networks), make(map[policy.Ports]bool)
	var unruled []*swarmapi.PortConfig // open to everybody, because no rule covers them
	for _, p := range s.Endpoint.Ports {
		target := portsOf(p, p.TargetPort)
		if opensOnLoopback(s, p) {
			continue
		}
		if !slices.ContainsFunc(rules, func(r policy.Rule) bool { return r.Ports.Contains(target.Protocol, target.First) }) {
			unruled = append(unruled, p)
		} else if err := own.CheckPublished(rules, target); err != nil && !seen[target] {
			slips = append(slips, slip{ports: target, err: err})
		}
		seen[target] = true
	}
	for _, r := range rules {
		if meant, problem := missedPorts(own, s.Endpoint.Ports, unruled, &r); problem != "" &&
			!slices.ContainsFunc(rules, func(other policy.Rule) bool { return other.Ports == meant }) {
			right := r
			right.Key, right.Ports = label.Allow.Key+meant.String(), meant
			err := fmt.Errorf("label %s %s: write %s instead of %s. If the tasks listen on %s too, write both", r.Key, problem, &right, &r, r.Ports)
			slips = append(slips, slip{ports: r.Ports, misses: true, err: errors.Join(err, own.CheckPublished([]policy.Rule{right}, meant))})
		}
	}
	return slips
}

// missedPorts returns the targets for which a rule may be meant although it covers none, and why. unruled are those
// of the service's published ports that no rule covers.
func missedPorts(own *policy.Service, all, unruled []*swarmapi.PortConfig, r *policy.Rule) (meant policy.Ports, problem string) {
	if slices.ContainsFunc(all, func(p *swarmapi.PortConfig) bool {
		target := portsOf(p, p.TargetPort)
		return r.Ports.Contains(target.Protocol, target.First)
	}) {
		return meant, ""
	}
	if inner, ok := innerPorts(all, r.Ports); ok {
		return inner, "names a published port by its outer number, but rules are for the tasks' ports"
	}
	for _, p := range unruled {
		if number := uint32(r.Ports.First); r.Ports.First == r.Ports.Last && (number == p.TargetPort || number == p.PublishedPort) {
			return portsOf(p, p.TargetPort), "has another protocol than the published port, which stays open to everybody"
		}
	}
	isForeign := func(prefix netip.Prefix) bool {
		mayBeNetwork := prefix.Addr().IsPrivate() && !prefix.IsSingleIP() // one whose subnet the swarm has not chosen yet
		return !mayBeNetwork && !slices.ContainsFunc(own.Subnets, prefix.Overlaps)
	}
	if len(unruled) > 0 && slices.ContainsFunc(r.Prefixes, isForeign) {
		return portsOf(unruled[0], unruled[0].TargetPort), "lists outside addresses, but is not for a published port, which stays open to everybody"
	}
	return meant, ""
}

// innerPorts returns the targets of a range that begins and ends with published numbers.
func innerPorts(ports []*swarmapi.PortConfig, outer policy.Ports) (inner policy.Ports, ok bool) {
	inner.Protocol = outer.Protocol
	for _, p := range ports {
		target := portsOf(p, p.TargetPort)
		if target.Protocol == outer.Protocol && p.PublishedPort == uint32(outer.First) {
			inner.First = target.First
		}
		if target.Protocol == outer.Protocol && p.PublishedPort == uint32(outer.Last) {
			inner.Last = target.First
		}
	}
	return inner, inner.First != 0 && inner.Last >= inner.First
}

// opensOnLoopback reports whether only the node's own machine can reach a published port.
func opensOnLoopback(s *swarmapi.ServiceSpec, p *swarmapi.PortConfig) bool {
	addrs, err := hostIPs(p, s.Task.GetContainer().Labels)
	return err == nil && !slices.ContainsFunc(addrs, func(addr netip.Addr) bool { return !addr.IsLoopback() })
}
