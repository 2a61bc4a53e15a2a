package rollout

import (
	"cmp"
	"context"
	"slices"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// minInterval and maxInterval limit the time between two views.
	minInterval = 15 * time.Millisecond
	maxInterval = 200 * time.Millisecond
	// askTime limits the questions to the tasks' nodes in one view. After it, the manager's word counts.
	askTime = time.Second
)

// A View is some services and their tasks at one moment.
type View struct {
	At       time.Time
	Services []swarm.Service
	Tasks    map[string][]swarm.Task // by the service's ID, oldest first
	UpToDate map[string]bool         // IDs of the tasks that have their service's spec

	nodes map[string]swarm.Node // by ID
	// retired are the tasks of all services that have to stop, or have stopped. They are read only while a task finds no node.
	retired []swarm.Task
	// stateOf asks a task's node. It returns nil if the state is unknown.
	stateOf func(*swarm.Task) *container.State
}

// A Source reads views from a manager.
type Source struct {
	Manager client.APIClient
	// Services and Tasks select the same services.
	Services, Tasks client.Filters
	// StateOf returns the state of a task's container, or nil if it is unknown. The default asks the manager.
	StateOf func(context.Context, *swarm.Task) *container.State
}

// Look returns a view. It reads the services last: if a task is up to date because of a rollback, its service shows that.
func (s Source) Look(ctx context.Context) (*View, error) {
	v := &View{At: time.Now(), Tasks: make(map[string][]swarm.Task), UpToDate: make(map[string]bool), nodes: make(map[string]swarm.Node)}
	if err := s.readTasks(ctx, v); err != nil && !cerrdefs.IsNotFound(err) { // the filter may name a removed service
		return nil, err
	}
	nodes, err := s.Manager.NodeList(ctx, client.NodeListOptions{})
	if err != nil {
		return nil, err
	}
	for _, n := range nodes.Items {
		v.nodes[n.ID] = n
	}
	services, err := s.Manager.ServiceList(ctx, client.ServiceListOptions{Filters: s.Services})
	v.Services, v.stateOf = services.Items, s.askNodes(ctx)
	return v, err
}

func (s Source) readTasks(ctx context.Context, v *View) error {
	all, err := s.Manager.TaskList(ctx, client.TaskListOptions{Filters: s.Tasks})
	if err != nil {
		return err
	}
	slices.SortFunc(all.Items, func(a, b swarm.Task) int { return a.CreatedAt.Compare(b.CreatedAt) })
	for _, t := range all.Items {
		v.Tasks[t.ServiceID] = append(v.Tasks[t.ServiceID], t)
	}
	current, err := s.Manager.TaskList(ctx, client.TaskListOptions{Filters: s.Tasks.Clone().Add("_up-to-date", "true")})
	for _, t := range current.Items {
		v.UpToDate[t.ID] = true
	}
	if err != nil || !slices.ContainsFunc(all.Items, func(t swarm.Task) bool { return findsNoNode(&t) }) {
		return err
	}
	filters := make(client.Filters).Add("desired-state", string(swarm.TaskStateShutdown), string(swarm.TaskStateRemove))
	retired, err := s.Manager.TaskList(ctx, client.TaskListOptions{Filters: filters})
	v.retired = retired.Items
	return err
}

func findsNoNode(t *swarm.Task) bool {
	return t.Status.State == swarm.TaskStatePending && t.Status.Err != "" && !isRetired(t)
}

// askNodes returns a view's stateOf. Its calls share askTime, so a silent node with many tasks delays a view only once.
func (s Source) askNodes(ctx context.Context) func(*swarm.Task) *container.State {
	deadline := time.Now().Add(askTime)
	return func(t *swarm.Task) *container.State {
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		return s.stateOf(ctx, t)
	}
}

func (s Source) stateOf(ctx context.Context, t *swarm.Task) *container.State {
	if s.StateOf == nil {
		return StateOn(ctx, s.Manager, t)
	}
	return s.StateOf(ctx, t)
}

// Pause sleeps between two views, for longer the longer a command has waited. It returns false if ctx ends.
func Pause(ctx context.Context, waited time.Duration) bool {
	return backoff.Sleep(ctx, min(max(waited/20, minInterval), maxInterval))
}

// Service returns the service of a name or ID, or nil.
func (v *View) Service(key string) *swarm.Service {
	if i := slices.IndexFunc(v.Services, func(s swarm.Service) bool { return s.ID == key || s.Spec.Name == key }); i >= 0 {
		return &v.Services[i]
	}
	return nil
}

// Leftovers counts the tasks of removed services that have not ended: on working nodes, and on nodes that are down.
func (v *View) Leftovers() (stopping, lost int) {
	for serviceID, tasks := range v.Tasks {
		if v.Service(serviceID) != nil {
			continue
		}
		for _, t := range tasks {
			switch {
			case !mayRun(&t):
			case v.isLost(&t):
				lost++
			default:
				stopping++
			}
		}
	}
	return stopping, lost
}

// mayRun reports whether a task has a node that has not reported its end. It may run although its state is "starting".
func mayRun(t *swarm.Task) bool {
	return t.NodeID != "" && !HasEnded(t) && t.Status.State != swarm.TaskStateShutdown && t.Status.State != swarm.TaskStateOrphaned
}

// isLost reports whether a task's node is down or has been removed.
func (v *View) isLost(t *swarm.Task) bool {
	n, exists := v.nodes[t.NodeID]
	return t.NodeID != "" && (!exists || n.Status.State == swarm.NodeStateDown)
}

func (v *View) nodeName(t *swarm.Task) string {
	return cmp.Or(v.nodes[t.NodeID].Description.Hostname, t.NodeID)
}
