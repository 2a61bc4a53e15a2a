package spec

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/constraint"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// Engine labels that every ovnd node has.
const (
	// LabelOvnd is "true". In a swarm with Docker nodes, services with the constraint
	// engine.labels.ovnd!=true run only on those.
	LabelOvnd = "ovnd"
	// LabelChannel is "true" on nodes that answer on the channel from managers.
	LabelChannel = "ovnd.channel"
	// LabelAddr is the address that the node advertises. Managers record the source
	// address of a node's connection, which is 127.0.0.1 for all nodes of one machine.
	LabelAddr = "ovnd.addr"
	// LabelPortStart is the lowest port that the node may publish:
	// net.ipv4.ip_unprivileged_port_start, or 0 if that does not apply to it.
	LabelPortStart = "ovnd.port-start"
	// LabelUlimits has the node's hard resource limits, which its tasks cannot exceed:
	// "core=0,nofile=1048576". A limit that is missing there is unlimited.
	LabelUlimits = "ovnd.ulimits"
	// LabelCgroup lists the controllers with which the node enforces resource limits,
	// "cpu,memory,pids"; it is missing if the node's cgroup is not delegated. Package
	// node sets it.
	LabelCgroup = "ovnd.cgroup"
)

func isOvnd(n *swarmapi.Node) bool {
	return inspect.EngineLabel(n, LabelOvnd) == "true"
}

// isDocker is true also for a node that has not described itself yet.
func isDocker(n *swarmapi.Node) bool { return !isOvnd(n) }

// dockerNodes returns the swarm's nodes that do not run ovnd, up or down.
func (sw *Swarm) dockerNodes() ([]*swarmapi.Node, error) {
	nodes, err := sw.Nodes()
	return slices.DeleteFunc(slices.Clone(nodes), func(n *swarmapi.Node) bool {
		return n.Description == nil || isOvnd(n) // without a description it has just joined and runs nothing yet
	}), err
}

// warnMixed returns a warning for a service without constraints in a swarm with Docker
// nodes: these run the image, but ovnd nodes run the program of that name.
func warnMixed(sw *Swarm, s *swarmapi.ServiceSpec) []string {
	constrained := s.Task.Placement != nil && len(s.Task.Placement.Constraints) > 0
	if constrained || isPinned(s.Task.GetContainer().Image) {
		return nil
	}
	docker, err := sw.dockerNodes()
	if err != nil || len(docker) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("node %s is a Docker node and runs the image %s, but ovnd's nodes run a program of that name: keep the service on ovnd's nodes with --constraint engine.labels.%s==true, or on Docker's with !=true",
		docker[0].Description.Hostname, s.Task.GetContainer().Image, LabelOvnd)}
}

// Candidates returns the nodes that may get tasks with this placement, including nodes
// that are down or drained.
func Candidates(nodes []*swarmapi.Node, placement *swarmapi.Placement) []*swarmapi.Node {
	if placement == nil {
		return nodes
	}
	constraints, err := constraint.Parse(placement.Constraints)
	if err != nil {
		return nil // SwarmKit reports the error in the constraints
	}
	return slices.DeleteFunc(slices.Clone(nodes), func(n *swarmapi.Node) bool { return !constraint.NodeMatches(constraints, n) })
}

// nodeUlimit returns a node's hard limit. known is false for Docker nodes.
func nodeUlimit(n *swarmapi.Node, name string) (limit uint64, known bool) {
	label, known := inspect.EngineLabels(n)[LabelUlimits]
	if !known {
		return 0, false
	}
	for l := range strings.SplitSeq(label, ",") {
		if value, ok := strings.CutPrefix(l, name+"="); ok {
			limit, err := strconv.ParseUint(value, 10, 64)
			return limit, err == nil
		}
	}
	return unix.RLIM_INFINITY, true
}

// portStart returns the value of a node's LabelPortStart, and false for Docker nodes
// and nodes that are down.
func portStart(n *swarmapi.Node) (uint32, bool) {
	label := inspect.EngineLabel(n, LabelPortStart)
	start, err := strconv.ParseUint(label, 10, 16)
	return uint32(start), err == nil && inspect.IsPresumedUp(n)
}

// Hostname returns a node's host name, or "" if it has not described itself yet.
func Hostname(n *swarmapi.Node) string {
	if n.Description == nil {
		return ""
	}
	return n.Description.Hostname
}

// someNodes lists the names of nodes, shortened if there are many.
func someNodes(names []string) string {
	slices.Sort(names)
	what := "node "
	if len(names) > 1 {
		what = "nodes "
	}
	return what + firstNames(names)
}

// firstNames lists the first names, and the number of the others.
func firstNames(names []string) string { return printable.FirstNames(names, 3) }
