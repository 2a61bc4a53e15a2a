package apiserver

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// portsTimeout limits the wait for the open ports of a task on another node.
const portsTimeout = 5 * time.Second

// view returns what a member knows for a check.
func (c *checker) view(ctx context.Context) diagnose.View {
	v := diagnose.View{Names: func() []diagnose.Name { return c.names(ctx) }, OpenPorts: c.openPorts, Stopped: c.stopped, Policy: c.rules()}
	if c.IsManager() {
		v.WhyNotReady, v.NodeDown = c.whyNotReady, c.nodeDown
	} else {
		v.Limit = "This node sees only the networks of its own tasks: a manager can tell whether another network has it."
	}
	return v
}

// names returns the names on the node's own networks. A manager adds the names of all services and tasks.
func (c *checker) names(ctx context.Context) (names []diagnose.Name) {
	networks, _ := c.server.networks.GetNetworks(ctx) // the check goes on with fewer names
	networkNames := make(map[string]string)           // by ID
	var snaps []*directory.Snapshot
	for _, n := range networks {
		if snap, _ := c.server.networks.Snapshot(n.ID); snap != nil {
			snaps = append(snaps, snap)
		}
		if !n.Ingress {
			networkNames[n.ID] = n.Name
		}
	}
	if c.IsManager() {
		services, _ := c.Swarm.GetServices(swarmbackend.ServiceListOptions{})
		tasks, _ := c.Swarm.GetTasks(swarmbackend.TaskListOptions{})
		names = swarmNames(services, tasks, networkNames)
	}
	return append(names, diagnose.NamesOn(snaps)...)
}

// stopped implements [diagnose.View.Stopped] for the containers of this node.
func (c *checker) stopped(name string, networks []string) string {
	isName := func(s string) bool { return strings.EqualFold(s, name) }
	for _, one := range c.server.containers.Containers() {
		if one.Stored == nil || one.Running() {
			continue
		}
		for _, network := range networks {
			if on := one.Stored.Networks[network]; on != nil && (isName(one.Name) || slices.ContainsFunc(on.Aliases, isName)) {
				return one.Name
			}
		}
	}
	return ""
}

// swarmNames returns the names of services and their running tasks. networks has the names of networks by ID.
func swarmNames(services []swarm.Service, tasks []swarm.Task, networks map[string]string) (names []diagnose.Name) {
	serviceNames := make(map[string]string) // by ID
	for i := range services {
		serviceNames[services[i].ID] = services[i].Spec.Name
		names = append(names, namesOfService(&services[i], networks)...)
	}
	for i := range tasks {
		t, service := &tasks[i], serviceNames[tasks[i].ServiceID]
		for _, on := range t.NetworksAttachments {
			if !remote.TaskRuns(t) || networks[on.Network.ID] == "" || len(on.Addresses) == 0 {
				continue
			}
			for _, name := range []string{service + "." + remote.Slot(t), remote.TaskName(service, t)} {
				names = append(names, diagnose.Name{Name: name, Network: networks[on.Network.ID], Service: service, Addr: on.Addresses[0].Addr()})
			}
		}
	}
	return names
}

func namesOfService(s *swarm.Service, networks map[string]string) (names []diagnose.Name) {
	for _, on := range s.Spec.TaskTemplate.Networks {
		n := diagnose.Name{Network: networks[on.Target], Service: s.Spec.Name}
		for _, vip := range s.Endpoint.VirtualIPs {
			if vip.NetworkID == on.Target {
				n.Addr = vip.Addr.Addr()
			}
		}
		for _, n.Name = range append([]string{s.Spec.Name}, on.Aliases...) {
			names = append(names, n)
		}
	}
	if len(names) == 0 {
		return []diagnose.Name{{Name: s.Spec.Name, Service: s.Spec.Name}}
	}
	return names
}

// tasksOf returns a service's tasks by slot, the latest of each first.
func (c *checker) tasksOf(serviceID string) ([]swarm.Task, error) {
	tasks, err := c.Swarm.GetTasks(swarmbackend.TaskListOptions{})
	tasks = slices.DeleteFunc(tasks, func(t swarm.Task) bool { return t.ServiceID != serviceID })
	slices.SortFunc(tasks, func(a, b swarm.Task) int {
		if a.Slot != b.Slot {
			return a.Slot - b.Slot
		}
		return b.CreatedAt.Compare(a.CreatedAt)
	})
	return tasks, err
}

func (c *checker) whyNotReady(service string) (cause, remedy string) {
	s, err := c.Swarm.GetService(service, false)
	if err != nil {
		return "", ""
	}
	if r := s.Spec.Mode.Replicated; r != nil && r.Replicas != nil && *r.Replicas == 0 {
		return "it has 0 replicas", fmt.Sprintf(`Run "ovnd service scale %s=1"`, service)
	}
	if w, ok := c.nameDeadlocks()[s.Spec.Name]; ok {
		return "a task is not healthy, and " + w.String(), w.Remedy()
	}
	remedy = fmt.Sprintf(`See "ovnd service ps --no-trunc %[1]s" and "ovnd service logs %[1]s"`, service)
	tasks, _ := c.tasksOf(s.ID) // the remedy shows the error
	if len(tasks) == 0 {
		return "", remedy
	}
	return describeNotReady(service, tasks), remedy
}

func (c *checker) nameDeadlocks() map[string]model.NameWait {
	services, _ := c.Swarm.GetServices(swarmbackend.ServiceListOptions{}) // the check goes on with a general remedy
	tasks, _ := c.Swarm.GetTasks(swarmbackend.TaskListOptions{})
	return model.NameDeadlocks(services, tasks)
}

// describeNotReady describes the first of a service's tasks, or the one before it if that has failed.
func describeNotReady(service string, tasks []swarm.Task) string {
	t := &tasks[0]
	if t.Status.Err == "" && !remote.TaskRuns(t) && len(tasks) > 1 && tasks[1].Slot == t.Slot && tasks[1].Status.Err != "" {
		t = &tasks[1]
	}
	text := fmt.Sprintf("%s.%s is in state %s", service, remote.Slot(t), t.Status.State)
	switch {
	case t.Status.Err != "":
		return text + " (" + t.Status.Err + ")"
	case t.Status.State == swarm.TaskStateStarting:
		return text + ", until it listens or passes its health check"
	case remote.TaskRuns(t):
		return text + ", but gossip does not announce it: its node may be down, or TCP and UDP 7946 blocked"
	}
	return text
}

// nodeOf returns the node of a task by the task's name. It returns false if there is no such task.
func (c *checker) nodeOf(name string) (swarm.Node, bool) {
	t, _ := remote.FindTask(c.Swarm, name)
	if t == nil {
		return swarm.Node{}, false
	}
	node, err := c.Swarm.GetNode(t.NodeID)
	return node, err == nil
}

func (c *checker) nodeDown(task string) bool {
	node, found := c.nodeOf(task)
	return found && node.Status.State == swarm.NodeStateDown
}

// openPorts returns the open ports of an attempt's destination, on whichever node it is.
func (c *checker) openPorts(ctx context.Context, networkID string, a diagnose.Attempt) (diagnose.Ports, error) {
	for _, one := range c.server.containers.Containers() {
		has := func(n model.ContainerNetwork) bool {
			sameAddr := n.Addr.Addr() == a.Addr || n.Addr6.Addr() == a.Addr
			return n.NetworkID == networkID && sameAddr
		}
		if one.Running() && slices.ContainsFunc(one.Networks, has) {
			return c.backend.OpenPorts(one.ID)
		}
	}
	if !c.IsManager() {
		return diagnose.Ports{}, errors.New("only a manager can list the ports of a task on another node")
	}
	node, found := c.nodeOf(a.Name)
	if !found {
		return diagnose.Ports{}, errors.New("it is not the task of a service")
	}
	target := url.URL{Path: portsPath, RawQuery: url.Values{"task": {a.Name}}.Encode()}
	answer := remote.Ask[diagnose.Ports](ctx, c.Client, []swarm.Node{node}, target, portsTimeout, remote.MaxAnswer)[0]
	if answer.Err != nil {
		return diagnose.Ports{}, nodeError(answer.Err)
	}
	return *answer.Value, nil
}
