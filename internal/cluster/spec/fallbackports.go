package spec

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// warnFallbackPorts returns warnings about a service's own fallback ports, if its ports change, and about other services'
// fallback ports that the request moves. current is the service that gets the spec, or nil for a new service.
func warnFallbackPorts(sw *Swarm, s *swarmapi.ServiceSpec, current *swarmapi.Service) []string {
	if len(specPorts(s)) == 0 && (current == nil || len(publishedPorts(current)) == 0) {
		return nil
	}
	hasNewPorts := current == nil || !reflect.DeepEqual(current.Spec.Endpoint, s.Endpoint)
	if !hasNewPorts && replicasOf(s) == replicasOf(&current.Spec) && reflect.DeepEqual(s.Task.Placement, current.Spec.Task.Placement) {
		return nil
	}
	before, err := sw.portPlan()
	if err != nil {
		return nil
	}
	after, own := before.with(s, current)
	owns, others := make(nodesByMove), make(nodesByMove)
	for _, n := range before.limited {
		was := before.settle(n, before.openClaims(n))
		old := claimsByPort(was)
		for i, c := range after.settle(n, was) {
			had := old[claimKey{c.Owner, c.Port}]
			if c.Owner.IsContainer { // it may have one port at several addresses
				had = was[i]
			}
			if c.Owner == own.owner {
				owns.add(directory.PortClaim{Port: c.Port}, c.At, n)
			} else if had.Owner == c.Owner && had.At != c.At && !after.idle[c.Owner] {
				others.add(had, c.At, n)
			}
		}
	}
	var warnings []string
	if hasNewPorts {
		warnings = after.warnOwn(owns)
	}
	moved := directory.WarnOfFallbacks(others.moves(someNodes), directory.DescribeFallbacks)
	if len(moved) > 0 && (before.isGuess() || after.isGuess()) {
		moved = append(moved, "A port in host mode opens only on the nodes that run a task of its service, so the ports may stay as they are on some of these nodes")
	}
	return append(warnings, moved...)
}

// nodesByMove has the names of the nodes on which a fallback port moves.
type nodesByMove map[directory.FallbackMove][]string

func (all nodesByMove) add(c directory.PortClaim, to uint16, n *swarmapi.Node) {
	m := directory.FallbackMove{PortClaim: c, To: to}
	all[m] = append(all[m], Hostname(n))
}

func (all nodesByMove) moves(where func(names []string) string) (moves []directory.FallbackMove) {
	for m, names := range all {
		m.Where = where(names)
		moves = append(moves, m)
	}
	return moves
}

// warnOwn says at which ports the service of a request answers.
func (p *portPlan) warnOwn(ports nodesByMove) []string {
	who := func(names []string) string {
		if len(names) > 1 && len(names) == p.up {
			return "the nodes"
		}
		return "node " + firstNames(names)
	}
	warnings := directory.WarnOfFallbacks(ports.moves(who), func(m directory.FallbackMove) string {
		subject, answers, has := "Port", "answers", "has"
		if m.IsRange() {
			subject, answers, has = "Ports", "answer", "have"
		}
		what := answers + " at " + m.Ports(m.To)
		if m.To == 0 {
			what = has + " no free fallback port, and cannot be reached"
		}
		return fmt.Sprintf("%s %s/%s %s: %s may not open ports below 1024", subject, m.Span(m.Port.Number), m.Port.Protocol, what, m.Where)
	})
	if len(warnings) > 0 {
		warnings[len(warnings)-1] += fmt.Sprintf(". To change that: sudo sysctl net.ipv4.ip_unprivileged_port_start=%d", p.lowest())
	}
	return warnings
}

// lowest returns the lowest published port of the swarm, so that the advice for one service does not close another's port.
func (p *portPlan) lowest() uint16 {
	lowest := uint16(math.MaxUint16)
	for _, s := range p.publishers {
		for port := range s.ports {
			lowest = min(lowest, port.Number)
		}
	}
	return lowest
}

// ShowStandIns adds the fallback ports to the descriptions of services. The fallback ports replace the published port if
// no node may bind the published port.
func (sw *Swarm) ShowStandIns(services []swarm.Service) error {
	low := func(p swarm.PortConfig) bool {
		return p.PublishMode != swarm.PortConfigPublishModeHost && p.PublishedPort > 0 && p.PublishedPort < 1024
	}
	if !slices.ContainsFunc(services, func(s swarm.Service) bool { return slices.ContainsFunc(s.Endpoint.Ports, low) }) {
		return nil
	}
	plan, err := sw.portPlan()
	if err != nil {
		return err
	}
	shown := plan.shownPorts()
	for i := range services {
		s := &services[i]
		ports := make([]swarm.PortConfig, 0, len(s.Endpoint.Ports))
		for _, p := range s.Endpoint.Ports {
			numbers := []uint32{p.PublishedPort}
			port := directory.FallbackPort{Number: uint16(p.PublishedPort), Protocol: directory.Protocol(protocolToAPI(p.Protocol))}
			if nodes := shown[claimKey{directory.PortOwner{Name: s.Spec.Name}, port}]; low(p) && len(nodes) > 0 {
				numbers = plan.numbers(p.PublishedPort, nodes)
			}
			for _, p.PublishedPort = range numbers {
				ports = append(ports, p)
			}
		}
		s.Endpoint.Ports = ports
	}
	return nil
}

// shownPorts counts the nodes with each fallback port of each claim. Clients ask often, so it does not look
// for the ports of other programs. It believes the fallback ports that this node has open.
func (p *portPlan) shownPorts() map[claimKey]map[uint32]int {
	shown := make(map[claimKey]map[uint32]int)
	p.machine.IsForeign = func(directory.FallbackPort) bool { return false }
	for _, n := range p.limited {
		open := p.openClaims(n)
		isOpen := claimsByPort(open)
		for _, c := range p.settle(n, open) {
			key := claimKey{c.Owner, c.Port}
			if at := cmp.Or(isOpen[key].At, c.At); at != 0 {
				if shown[key] == nil {
					shown[key] = make(map[uint32]int)
				}
				shown[key][uint32(at)]++
			}
		}
	}
	return shown
}

// numbers returns the fallback ports that nodes have. The published port comes first, unless all nodes use a fallback port.
func (p *portPlan) numbers(published uint32, nodes map[uint32]int) []uint32 {
	others := p.up
	for _, count := range nodes {
		others -= count
	}
	numbers := slices.Sorted(maps.Keys(nodes))
	if others > 0 {
		return slices.Insert(numbers, 0, published)
	}
	return numbers
}

func protocolToAPI(p network.IPProtocol) swarmapi.PortConfig_Protocol {
	return swarmapi.PortConfig_Protocol(swarmapi.PortConfig_Protocol_value[strings.ToUpper(string(p))])
}
