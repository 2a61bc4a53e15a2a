package observe

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// maxUIEvents is the number of events on the page.
const maxUIEvents = 100

// maxRateInterval is the longest time between two readings of the counters that still gives current rates.
const maxRateInterval = 15 * time.Second

// A uiSource collects the data of the page.
type uiSource struct {
	cli    *cli.CLI
	docker *client.Client
	ovnd   *ovnd.Client
	flows  flowTable

	mu     sync.Mutex
	events []ui.Event // newest first
	// older and newer are readings of the counters, at least half a second apart.
	older, newer *types.Counters
}

// follow collects events until ctx ends.
func (s *uiSource) follow(ctx context.Context) {
	for ctx.Err() == nil {
		stream := s.docker.Events(ctx, client.EventsListOptions{})
		for open := true; open; {
			select {
			case m := <-stream.Messages:
				s.note(m)
			case <-stream.Err: //nolint:errcheck // the loop subscribes again
				open = false
			}
		}
		select { // the node may be restarting
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

func (s *uiSource) note(m events.Message) {
	attachment := m.Action == events.ActionConnect || m.Action == events.ActionDisconnect
	if m.Type == events.NetworkEventType && attachment {
		return // with each start and end of a task
	}
	name := cmp.Or(m.Actor.Attributes["name"], m.Actor.ID)
	text := []string{string(m.Type) + " " + name + ": " + string(m.Action)}
	for _, key := range []string{"state.new", "exitCode", "replicas.new", "updatestate.new"} {
		if v := m.Actor.Attributes[key]; v != "" {
			text = append(text, strings.TrimSuffix(key, ".new")+" "+v)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.events = slices.Insert(s.events, 0, ui.Event{Time: time.Unix(0, m.TimeNano), Text: strings.Join(text, ", ")})
	s.events = s.events[:min(len(s.events), maxUIEvents)]
}

// load returns the current state. On a worker it contains only what the node itself
// knows.
func (s *uiSource) load(ctx context.Context) (st ui.State) {
	s.mu.Lock()
	st.Events = slices.Clone(s.events)
	s.mu.Unlock()
	var err error
	if st.Counters, err = s.ovnd.SwarmCounters(ctx); err != nil {
		st.Error = s.cli.Explain(err)
		return st
	}
	st.Totals = uiTotals(s.previous(st.Counters), &st.Counters)
	for _, f := range st.Counters.Faults {
		st.Faults = append(st.Faults, f.String())
	}
	facts := swarmFacts{encrypted: make(map[string]bool)}
	if err := s.loadSwarm(ctx, &st, &facts); err == nil {
		st.Manager = true
		addCommands(&st)
		facts.onGuests, facts.complete = s.servicesOnGuests(ctx)
	} else {
		loadOwn(&st)
	}
	st.Graph = s.flows.graph(&st, facts)
	return st
}

// previous records a reading of the counters, and returns an earlier one for rates, or nil. Several tabs may ask at
// almost the same time.
func (s *uiSource) previous(c types.Counters) *types.Counters {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newer == nil || c.Time.Sub(s.newer.Time).Abs() >= time.Second/2 {
		s.older, s.newer = s.newer, &c
	}
	if s.older == nil || c.Time.Sub(s.older.Time) > maxRateInterval {
		return nil
	}
	return s.older
}

// servicesOnGuests returns the names of the services that are replaced, or have guests as instances.
func (s *uiSource) servicesOnGuests(ctx context.Context) (names []string, ok bool) {
	replacements, err := s.ovnd.Replacements(ctx)
	if err != nil {
		return nil, false
	}
	instances, err := s.ovnd.Instances(ctx)
	for _, r := range replacements {
		names = append(names, r.Service)
	}
	for _, i := range instances {
		names = append(names, i.Service)
	}
	return names, err == nil
}

// loadSwarm asks a manager for nodes, services and tasks. It adds the services and the encrypted networks to facts.
func (s *uiSource) loadSwarm(ctx context.Context, st *ui.State, facts *swarmFacts) error {
	nodes, err := s.docker.NodeList(ctx, client.NodeListOptions{})
	if err != nil {
		return err
	}
	services, err := s.docker.ServiceList(ctx, client.ServiceListOptions{Status: true})
	if err != nil {
		return err
	}
	tasks, err := s.docker.TaskList(ctx, client.TaskListOptions{})
	if err != nil {
		return err
	}
	networks, err := s.docker.NetworkList(ctx, client.NetworkListOptions{})
	if err != nil {
		return err
	}
	for _, n := range nodes.Items {
		st.Nodes = append(st.Nodes, uiNode(n, st.Counters.NodeID))
	}
	slices.SortFunc(st.Nodes, func(a, b ui.Node) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	names := make(map[string]string)
	for _, n := range networks.Items {
		names[n.ID] = n.Name
		if _, ok := n.Options[directory.OptionEncrypted]; ok && n.Scope == "swarm" {
			facts.encrypted[n.Name] = true
		}
	}
	facts.services = services.Items
	serviceNames := make(map[string]string)
	for _, svc := range services.Items {
		serviceNames[svc.ID] = svc.Spec.Name
		st.Services = append(st.Services, uiService(svc, names))
	}
	slices.SortFunc(st.Services, func(a, b ui.Service) int { return cmp.Compare(a.Name, b.Name) })
	addTasks(st, tasks.Items, serviceNames)
	slices.SortFunc(st.Tasks, func(a, b ui.Task) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return nil
}

// addTasks adds the tasks of services that run or are to run, and counts the running ones. The
// swarm goes on to report the tasks of a node that is down as running.
func addTasks(st *ui.State, tasks []swarm.Task, serviceNames map[string]string) {
	down := make(map[string]bool)
	for _, n := range st.Nodes {
		down[n.ID] = n.State == string(swarm.NodeStateDown)
	}
	running := make(map[string]uint64)
	for _, t := range tasks {
		switch {
		case t.Status.State == swarm.TaskStateRunning && !down[t.NodeID]:
			running[t.ServiceID]++
		case t.DesiredState == swarm.TaskStateShutdown, t.DesiredState == swarm.TaskStateRemove:
			continue // it has ended, or another one replaces it
		}
		task := uiTask(t, serviceNames[t.ServiceID])
		if down[t.NodeID] {
			task.State = "unreachable"
		}
		st.Tasks = append(st.Tasks, task)
	}
	for i := range st.Services {
		st.Services[i].Running = running[st.Services[i].ID]
	}
}

func uiNode(n swarm.Node, self string) ui.Node {
	out := ui.Node{ID: n.ID, Name: n.Description.Hostname, IP: n.Status.Addr, Self: n.ID == self, Role: string(n.Spec.Role), State: string(n.Status.State)}
	if n.Status.State == swarm.NodeStateReady {
		out.Warnings = strings.Join(model.NodeWarnings(n), "\n")
	}
	if n.ManagerStatus != nil && n.ManagerStatus.Leader {
		out.Role = "leader"
	}
	if out.State == string(swarm.NodeStateReady) && n.Spec.Availability != swarm.NodeAvailabilityActive {
		out.State = string(n.Spec.Availability)
	}
	return out
}

func uiService(s swarm.Service, networks map[string]string) ui.Service {
	out := ui.Service{ID: s.ID, Name: s.Spec.Name, Ports: []string{}, Networks: []string{}}
	if c := s.Spec.TaskTemplate.ContainerSpec; c != nil {
		out.Image, _, _ = strings.Cut(c.Image, "@")
	}
	if s.ServiceStatus != nil {
		out.Desired = s.ServiceStatus.DesiredTasks
	}
	for _, p := range s.Endpoint.Ports {
		out.Ports = append(out.Ports, fmt.Sprintf("%d → %d/%s", p.PublishedPort, p.TargetPort, p.Protocol))
	}
	for _, n := range s.Spec.TaskTemplate.Networks {
		out.Networks = append(out.Networks, cmp.Or(networks[n.Target], n.Target))
	}
	if u := s.UpdateStatus; u != nil && u.State != swarm.UpdateStateCompleted {
		out.Update = strings.TrimSuffix(string(u.State)+": "+u.Message, ": ")
	}
	return out
}

func uiTask(t swarm.Task, service string) ui.Task {
	name := service + "." + strconv.Itoa(t.Slot)
	if t.Slot == 0 { // a task of a global service
		name = service + "." + t.NodeID
	}
	return ui.Task{
		ID: t.ID, Name: name, ServiceID: t.ServiceID, NodeID: t.NodeID,
		State: string(t.Status.State), Error: t.Status.Err, Since: t.Status.Timestamp,
	}
}

// addCommands adds the nodes' containers and commands of `ovnd run` to st.
func addCommands(st *ui.State) {
	byNode := countersByNode(&st.Counters)
	for _, nodeID := range slices.Sorted(maps.Keys(byNode)) {
		for _, t := range byNode[nodeID].Tasks {
			if t.ServiceID == "" {
				addRunning(st, nodeID, t)
			}
		}
	}
}

// addRunning adds a task, command or container by its counters. A container of Compose also counts for its service.
func addRunning(st *ui.State, nodeID string, t types.TaskCounters) {
	task := ui.Task{ID: cmp.Or(t.TaskID, t.ID), Name: t.Name, ServiceID: t.ServiceID, NodeID: nodeID, State: string(swarm.TaskStateRunning)}
	if t.ServiceID == "" && t.Service != "" {
		task.ServiceID = "compose/" + t.Service
		at := slices.IndexFunc(st.Services, func(s ui.Service) bool { return s.ID == task.ServiceID })
		if at < 0 {
			at = len(st.Services)
			st.Services = append(st.Services, ui.Service{ID: task.ServiceID, Name: t.Service, Ports: []string{}, Networks: networksOf(t), Compose: true})
		}
		st.Services[at].Running++
		st.Services[at].Desired++
	}
	st.Tasks = append(st.Tasks, task)
}

// networksOf returns the names of a task's networks, without the gateway bridge. The result is not nil.
func networksOf(t types.TaskCounters) []string {
	names := []string{}
	for _, n := range t.Networks {
		if n.ID != n.Name {
			names = append(names, n.Name)
		}
	}
	return names
}

// loadOwn fills st from the counters of this node.
func loadOwn(st *ui.State) {
	c := &st.Counters
	st.Nodes = []ui.Node{{ID: c.NodeID, Name: c.Hostname, Self: true, Role: "worker", State: string(swarm.NodeStateReady)}}
	byIP := make(map[string]bool)
	for _, p := range c.Peers {
		st.Nodes = append(st.Nodes, ui.Node{ID: p.IP.String(), Name: p.Hostname, IP: p.IP.String(), State: string(swarm.NodeStateReady)})
		byIP[p.IP.String()] = true
	}
	for _, t := range c.Tasks {
		addRunning(st, c.NodeID, t)
	}
	services := make(map[string]int)
	for _, s := range c.Services {
		at, ok := services[s.ID]
		if !ok {
			at = len(st.Services)
			services[s.ID] = at
			st.Services = append(st.Services, ui.Service{ID: s.ID, Name: s.Name, Ports: []string{}, Running: uint64(len(s.Backends)), Desired: uint64(len(s.Backends))})
		}
		st.Services[at].Networks = append(st.Services[at].Networks, s.Network)
		for _, b := range s.Backends {
			if !ok && byIP[b.IP.String()] {
				st.Tasks = append(st.Tasks, ui.Task{ID: s.ID + b.Name, Name: b.Name, ServiceID: s.ID, NodeID: b.IP.String(), State: string(swarm.TaskStateRunning)})
			}
		}
	}
}
