package spec

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"sort"
	"strconv"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/budget"
)

const (
	portRangesConstraint = "engine.labels." + model.EngineLabelPortRanges + "==true"

	// maxNamedNodes limits the nodes that get a message of their own.
	maxNamedNodes = 3
)

// A portCount counts published ports.
type portCount struct{ tcp, udp int }

func (c portCount) total() int { return c.tcp + c.udp }

func (c portCount) plus(o portCount) portCount { return portCount{c.tcp + o.tcp, c.udp + o.udp} }

func countPorts(s *swarmapi.ServiceSpec, mode swarmapi.PortConfig_PublishMode) (c portCount) {
	if s.Endpoint == nil {
		return c
	}
	for _, p := range s.Endpoint.Ports {
		switch {
		case p.PublishMode != mode:
		case p.Protocol == swarmapi.ProtocolUDP:
			c.udp++
		default:
			c.tcp++
		}
	}
	return c
}

// hasLargeRange reports whether Docker's nodes would reject the endpoints of a service.
func hasLargeRange(s *swarmapi.ServiceSpec) bool {
	return countPorts(s, swarmapi.PublishModeIngress).total() > directory.MaxLegacyPorts && !forOthers(s)
}

// checkPortLimits names the nodes that cannot open the ports of a service. short has their IDs. It is an error if no
// node can run a task, or a node cannot read the service's endpoints. A service that keeps its ports gets only
// warnings, so that it can still be changed.
func checkPortLimits(sw *Swarm, s *swarmapi.ServiceSpec, current *swarmapi.Service) (texts []string, short map[string]bool, err error) {
	if s.Endpoint == nil || len(s.Endpoint.Ports) == 0 {
		return nil, nil, nil
	}
	nodes, nodesErr := sw.Nodes()
	services, err := sw.Services()
	if err := errors.Join(nodesErr, err); err != nil {
		return nil, nil, err
	}
	others := slices.DeleteFunc(slices.Clone(services), func(o *swarmapi.Service) bool { return current != nil && o.ID == current.ID })
	texts, short, refused := shortNodes(nodes, others, s)
	if text := legacyNodes(nodes, s); text != "" {
		texts, refused = []string{text}, true
	}
	if unchanged := current != nil && reflect.DeepEqual(current.Spec.Endpoint, s.Endpoint); !refused || unchanged {
		return texts, short, nil
	}
	var p problems
	for _, text := range texts {
		p.add(errors.New(text))
	}
	return nil, short, errdefs.InvalidParameter(p.err())
}

// legacyNodes returns a message if nodes of the swarm, up or down, would reject the endpoints of a service.
func legacyNodes(nodes []*swarmapi.Node, s *swarmapi.ServiceSpec) string {
	names := namesWhere(nodes, isDocker)
	if len(names) == 0 || !hasLargeRange(s) {
		return ""
	}
	return fmt.Sprintf("%s cannot serve more than %d ports of one service, because Docker runs there: "+
		"publish the ports with mode=host", someNodes(names), directory.MaxLegacyPorts)
}

// shortNodes returns messages about the nodes whose limits are too low for the ports of s and the other
// services, and their IDs. refused reports that each node that may get a task would reject it.
func shortNodes(nodes []*swarmapi.Node, others []*swarmapi.Service, s *swarmapi.ServiceSpec) (texts []string, short map[string]bool, refused bool) {
	ownMesh, ownHost := countPorts(s, swarmapi.PublishModeIngress), countPorts(s, swarmapi.PublishModeHost)
	mesh, host := ownMesh, make(map[*swarmapi.Node]portCount)
	for _, o := range others {
		mesh = mesh.plus(countPorts(&o.Spec, swarmapi.PublishModeIngress))
		if ports := countPorts(&o.Spec, swarmapi.PublishModeHost); ports.total() > 0 && o.Spec.GetGlobal() != nil {
			for _, n := range Candidates(nodes, o.Spec.Task.Placement) { // the nodes of other tasks may change
				host[n] = host[n].plus(ports)
			}
		}
	}
	candidates := Candidates(nodes, s.Task.Placement)
	short, rejecting := make(map[string]bool), 0
	for _, n := range nodes {
		isCandidate := slices.Contains(candidates, n)
		if isCandidate {
			host[n] = host[n].plus(ownHost)
		} else if ownMesh.total() == 0 {
			continue
		}
		text := portShortage(n, mesh, host[n])
		if text == "" {
			continue
		}
		if short[n.ID] = true; len(short) <= maxNamedNodes {
			texts = append(texts, fmt.Sprintf("node %s cannot open all published ports: %s", Hostname(n), text))
		}
		if isCandidate {
			rejecting++
		}
	}
	if len(short) > maxNamedNodes {
		texts = append(texts, fmt.Sprintf("%d more nodes have too low a limit of open files", len(short)-maxNamedNodes))
	}
	return texts, short, rejecting > 0 && rejecting == len(candidates)
}

// portShortage returns the limit that keeps a node from opening ports, with the remedy, or "".
func portShortage(n *swarmapi.Node, mesh, host portCount) string {
	hard, known := nodeUlimit(n, "nofile")
	if !known {
		return ""
	}
	limit, all := int(min(hard, math.MaxInt32)), mesh.plus(host)
	sockets := all.udp + 2*all.tcp
	if addrs, err := strconv.ParseUint(inspect.EngineLabel(n, model.EngineLabelPublishAddrs), 10, 8); err == nil {
		sockets = int(addrs) * all.total()
	}
	// Go's runtime raises the soft limit to one below the hard limit.
	enough := func(limit int) bool { return budget.MaxPortSockets(limit-1) >= sockets }
	switch {
	case enough(limit):
		return ""
	case !enough(math.MaxInt32):
		return fmt.Sprintf("%d ports need %d sockets, and a node's limit is %d: publish fewer ports", all.total(), sockets, budget.MaxPortSockets(math.MaxInt32))
	}
	return fmt.Sprintf("%d ports need %d sockets, and its limit of %d open files allows %d: raise the hard limit (ulimit -Hn, LimitNOFILE) to at least %d and restart ovnd there",
		all.total(), sockets, limit, budget.MaxPortSockets(limit-1), sort.Search(math.MaxInt32, enough))
}
