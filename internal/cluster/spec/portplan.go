package spec

import (
	"cmp"
	"math"
	"reflect"
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A portPlan predicts the fallback ports of the swarm's nodes from its services. It knows the containers and other
// programs only of the manager's own machine.
type portPlan struct {
	sw        *Swarm
	nodes     []*swarmapi.Node
	limited   []*swarmapi.Node // those that are up, and may not bind all ports
	up        int              // counts all nodes that are up
	firstOpen uint16           // the lowest port that all of them may bind
	ownID     string
	machine   directory.FallbackMachine // of the node ownID

	publishers []*publisher // the oldest first
	wanted     map[directory.FallbackPort][]*publisher
	idle       map[directory.PortOwner]bool // services without replicas, whose ports are closed
}

// A publisher is a service with published ports.
type publisher struct {
	owner directory.PortOwner
	spec  *swarmapi.ServiceSpec
	ports map[directory.FallbackPort]swarmapi.PortConfig_PublishMode
	low   []directory.FallbackPort // those that some node may not bind

	id        string          // empty if its present tasks say nothing about its nodes
	hostNodes map[string]bool // the IDs of the nodes with its ports in host mode; nil: not needed yet
	isGuess   bool            // the scheduler will choose among hostNodes
}

// A claimKey identifies a claim on one node.
type claimKey struct {
	owner directory.PortOwner
	port  directory.FallbackPort
}

func claimsByPort(claims []directory.PortClaim) map[claimKey]directory.PortClaim {
	byPort := make(map[claimKey]directory.PortClaim, len(claims))
	for _, c := range claims {
		byPort[claimKey{c.Owner, c.Port}] = c
	}
	return byPort
}

// portPlan returns the plan of the present services.
func (sw *Swarm) portPlan() (*portPlan, error) {
	nodes, err := sw.Nodes()
	if err != nil {
		return nil, err
	}
	services, err := sw.Services()
	if err != nil {
		return nil, err
	}
	p := &portPlan{sw: sw, nodes: nodes}
	for _, n := range nodes {
		if inspect.IsPresumedUp(n) {
			p.up++
		}
		if start, ok := portStart(n); ok && start > 0 {
			p.limited, p.firstOpen = append(p.limited, n), max(p.firstOpen, uint16(start))
		}
	}
	if sw.OwnPorts != nil {
		p.ownID, p.machine = sw.OwnPorts()
	}
	byAge := func(a, b *swarmapi.Service) int { return a.Meta.CreatedAt.Compare(b.Meta.CreatedAt) }
	for _, s := range slices.SortedStableFunc(slices.Values(services), byAge) {
		p.add(p.newPublisher(s.ID, &s.Spec, publishedPorts(s)))
	}
	return p, nil
}

func (p *portPlan) newPublisher(id string, spec *swarmapi.ServiceSpec, ports []*swarmapi.PortConfig) *publisher {
	s := &publisher{id: id, owner: directory.PortOwner{Name: spec.Annotations.Name}, spec: spec, ports: make(map[directory.FallbackPort]swarmapi.PortConfig_PublishMode)}
	for _, c := range ports {
		port := directory.FallbackPort{Number: uint16(c.PublishedPort), Protocol: directory.Protocol(c.Protocol)}
		if _, has := s.ports[port]; has || c.PublishedPort == 0 || c.PublishedPort > math.MaxUint16 {
			continue
		}
		s.ports[port] = c.PublishMode
		if port.Number < p.firstOpen {
			s.low = append(s.low, port)
		}
	}
	return s
}

func (p *portPlan) add(s *publisher) {
	if p.wanted == nil {
		p.wanted, p.idle = make(map[directory.FallbackPort][]*publisher), make(map[directory.PortOwner]bool)
	}
	if len(s.ports) == 0 {
		return
	}
	p.publishers = append(p.publishers, s)
	if replicasOf(s.spec) == 0 {
		p.idle[s.owner] = true
		return
	}
	for port := range s.ports {
		p.wanted[port] = append(p.wanted[port], s)
	}
}

// with returns the plan after a service has got a spec, and that service. current is nil for a new one.
func (p *portPlan) with(spec *swarmapi.ServiceSpec, current *swarmapi.Service) (*portPlan, *publisher) {
	next := *p
	next.publishers, next.wanted = nil, nil
	for _, s := range p.publishers {
		if current == nil || s.id != current.ID {
			next.add(s)
		}
	}
	own := p.newPublisher("", spec, specPorts(spec))
	if current != nil && replicasOf(spec) <= replicasOf(&current.Spec) &&
		reflect.DeepEqual(spec.Endpoint, current.Spec.Endpoint) && reflect.DeepEqual(spec.Task.Placement, current.Spec.Task.Placement) {
		own.id = current.ID // it gets no new nodes
	}
	next.add(own)
	return &next, own
}

// replicasOf returns the number of tasks that a service asks for. A global one asks for any number.
func replicasOf(s *swarmapi.ServiceSpec) uint64 {
	if r := s.GetReplicated(); r != nil {
		return r.Replicas
	}
	return math.MaxUint64
}

// opens reports whether a node opens a port of a service.
func (p *portPlan) opens(n *swarmapi.Node, s *publisher, port directory.FallbackPort) bool {
	if s.ports[port] != swarmapi.PublishModeHost {
		return true
	}
	if s.hostNodes == nil {
		p.findHostNodes(s)
	}
	return s.hostNodes[n.ID]
}

// findHostNodes finds the nodes of a service's tasks or, if it has none yet, the nodes that may get one.
func (p *portPlan) findHostNodes(s *publisher) {
	s.hostNodes = make(map[string]bool)
	if s.id != "" && p.sw.tasksOf != nil {
		tasks, _ := p.sw.tasksOf(s.id) // then the candidates count
		for _, t := range tasks {
			if t.NodeID != "" && t.DesiredState <= swarmapi.TaskStateRunning {
				s.hostNodes[t.NodeID] = true
			}
		}
	}
	if len(s.hostNodes) > 0 {
		return
	}
	for _, n := range Candidates(p.nodes, s.spec.Task.Placement) {
		if inspect.IsPresumedUp(n) && n.Spec.Availability == swarmapi.NodeAvailabilityActive {
			s.hostNodes[n.ID] = true
		}
	}
	s.isGuess = replicasOf(s.spec) < uint64(len(s.hostNodes))
}

// isGuess reports whether settle has counted a port in host mode on more nodes than will open it.
func (p *portPlan) isGuess() bool {
	return slices.ContainsFunc(p.publishers, func(s *publisher) bool { return s.isGuess && !p.idle[s.owner] })
}

func (p *portPlan) isOwn(n *swarmapi.Node) bool { return p.ownID != "" && n.ID == p.ownID }

// openClaims returns the fallback ports that a node is known to have open.
func (p *portPlan) openClaims(n *swarmapi.Node) []directory.PortClaim {
	if p.isOwn(n) {
		return p.machine.Claims
	}
	return nil
}

// settle returns the fallback ports that a node has in the end, if it has those of present now.
// The containers' claims come first, in their present order.
func (p *portPlan) settle(n *swarmapi.Node, present []directory.PortClaim) []directory.PortClaim {
	start, _ := portStart(n)
	had := claimsByPort(present)
	claims := slices.DeleteFunc(slices.Clone(present), func(c directory.PortClaim) bool { return !c.Owner.IsContainer })
	claimed := make(map[directory.FallbackPort]bool) // services may share a port in host mode, but the scheduler keeps their tasks apart
	for _, s := range p.publishers {
		for _, port := range s.low {
			yields := claimed[port] || p.idle[s.owner] && len(p.wanted[port]) > 0
			if uint32(port.Number) < start && !yields && p.opens(n, s, port) {
				claimed[port] = true
				claims = append(claims, cmp.Or(had[claimKey{s.owner, port}], directory.PortClaim{Owner: s.owner, Port: port}))
			}
		}
	}
	return directory.AssignFallbacks(claims, uint16(start), func(port directory.FallbackPort) bool {
		return slices.ContainsFunc(p.wanted[port], func(s *publisher) bool { return p.opens(n, s, port) }) ||
			p.isOwn(n) && (p.machine.OfContainers[port] || p.machine.IsForeign(port))
	})
}
