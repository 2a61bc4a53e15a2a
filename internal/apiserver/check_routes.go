package apiserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
)

// This file serves "ovnd check": it finds the tasks to try from, collects their traces, and gives package
// diagnose what this node knows of the swarm.

// The routes that a manager calls on other nodes.
const (
	tracePath = "/ovnd/check/trace"
	portsPath = "/ovnd/check/ports"
)

const (
	// maxCheckSources limits the nodes from which a service's connection is tried.
	maxCheckSources = 16
	// traceTimeout limits the wait for another node's trace: the channel's 10 s, and the probe's 15 s.
	traceTimeout = 25 * time.Second
)

// A CheckBackend tries connections from this node's containers.
type CheckBackend interface {
	// Trace tries a connection from a running container. It fails if the container cannot try.
	Trace(ctx context.Context, id string, req types.CheckRequest) (*diagnose.Trace, error)
	// OpenPorts returns the open ports of a running container.
	OpenPorts(id string) (diagnose.Ports, error)
	// Instances returns the instances of sidecar services at all managers. It fails on other nodes.
	Instances(ctx context.Context) ([]types.Instance, error)
	// TraceInstance tries a connection for an instance of this manager.
	TraceInstance(ctx context.Context, id string, req types.CheckRequest) (*diagnose.Trace, error)
}

// A GuestChecker tries connections from a guest itself.
type GuestChecker interface {
	// Check tries a connection from the guest itself, and refuses other sources.
	Check(ctx context.Context, req types.CheckRequest) (types.CheckResponse, error)
	// View returns what the guest knows about the swarm.
	View() diagnose.View
}

// A checker serves "ovnd check".
type checker struct {
	*remote.Client
	server  *Server
	backend CheckBackend
	rules   func() *policy.Policy
}

// CheckRoutes serves a member's /ovnd/check. rules returns the current rules of services.
func (s *Server) CheckRoutes(backend CheckBackend, rules func() *policy.Policy, others *remote.Client) []router.Route {
	c := &checker{others, s, backend, rules}
	return []router.Route{apicore.CheckRoute(c.check)}
}

// GuestCheckRoutes serves a guest's /ovnd/check. The source is one of its containers, or else the guest itself.
func (s *Server) GuestCheckRoutes(containers CheckBackend, guest GuestChecker) []router.Route {
	c := &checker{s.NoOtherNodes(), s, containers, func() *policy.Policy { return policy.New(policy.State{}) }}
	return []router.Route{apicore.CheckRoute(func(ctx context.Context, req types.CheckRequest) (types.CheckResponse, error) {
		origins, _, _ := c.origins(ctx, req.From) // guest.Check refuses an unknown source
		if len(origins) == 0 {
			return guest.Check(ctx, req)
		}
		sources, view := c.traceAll(ctx, origins, req), guest.View()
		view.OpenPorts = c.openPorts
		return diagnose.Explain(ctx, view, req, sources), nil
	})}
}

func (c *checker) check(ctx context.Context, req types.CheckRequest) (types.CheckResponse, error) {
	origins, service, err := c.origins(ctx, req.From)
	if cerrdefs.IsNotFound(err) {
		origins, service, err = c.originsInStack(ctx, req.From, err)
	}
	switch {
	case err != nil:
		return types.CheckResponse{}, err
	case len(origins) == 0:
		return diagnose.NoSource(c.view(ctx), service), nil
	}
	sources := c.traceAll(ctx, origins, req)
	return diagnose.Explain(ctx, c.view(ctx), req, sources), nil
}

// traceAll tries the connection from all origins at the same time.
func (c *checker) traceAll(ctx context.Context, origins []origin, req types.CheckRequest) []diagnose.Source {
	sources := make([]diagnose.Source, len(origins))
	var tracing sync.WaitGroup
	for i, o := range origins {
		tracing.Go(func() { sources[i] = c.trace(ctx, o, req) })
	}
	tracing.Wait()
	return sources
}

// An origin is a container of this node, or a task of any node.
type origin struct {
	name, service string
	containerID   string // of a container
	nodeID        string // of a task, or an instance's manager
	instanceID    string // of a guest that serves a sidecar service
}

func localOrigin(c model.Container) origin {
	return origin{name: c.Name, service: remote.ServiceOf(c), containerID: c.ID}
}

// origins returns where to try from. For a service they are one task on each of its nodes, and may be none.
func (c *checker) origins(ctx context.Context, from string) (list []origin, service string, err error) {
	if from == "" {
		return nil, "", apicore.Invalid(`name the service, task or container to check from, as in "ovnd check web db:5432": only a guest checks from itself`)
	}
	local := c.server.containers.Containers()
	if i := slices.IndexFunc(local, func(c model.Container) bool { return c.Name == from && c.Running() }); i >= 0 {
		return []origin{localOrigin(local[i])}, "", nil
	}
	if c.IsManager() {
		s, err := c.Swarm.GetService(from, false)
		switch {
		case err == nil && (s.Spec.Name == from || len(from) >= remote.ShortID):
			list, err = c.serviceOrigins(&s)
			list = append(list, c.instanceOrigins(ctx, s.ID)...)
			return list[:min(len(list), maxCheckSources)], s.Spec.Name, err
		case cerrdefs.IsUnavailable(err):
			return nil, "", err
		}
		if t, name := remote.FindTask(c.Swarm, from); t != nil && canTry(t) {
			service, _, _ = strings.Cut(name, ".")
			return []origin{{name: name, service: service, nodeID: t.NodeID}}, "", nil
		}
	}
	one, err := c.localContainer(local, from)
	if err != nil {
		return nil, "", err
	}
	return []origin{localOrigin(one)}, "", nil
}

// originsInStack is origins for the short name of a stack's service or task. It returns notFound if there is none.
func (c *checker) originsInStack(ctx context.Context, from string, notFound error) (list []origin, service string, err error) {
	short, _, _ := strings.Cut(from, ".")
	switch names := c.rules().FullNames(short); len(names) {
	case 0:
		return nil, "", notFound
	case 1:
		return c.origins(ctx, names[0]+from[len(short):])
	default:
		return nil, "", apicore.Invalid("several stacks have a service %s: name one of %s", short, strings.Join(names, ", "))
	}
}

// localContainer returns this node's running task of a service, or else its container by any of its names.
func (c *checker) localContainer(local []model.Container, from string) (model.Container, error) {
	if i := slices.IndexFunc(local, func(c model.Container) bool { return remote.ServiceOf(c) == from && c.Running() }); i >= 0 {
		return local[i], nil
	}
	one, err := c.composeContainer(local, from)
	if err == nil && one.ID == "" {
		one, err = remote.FindContainer(local, from)
	}
	switch {
	case err == nil && !one.Running():
		return one, remote.NotRunning(from)
	case !cerrdefs.IsNotFound(err):
		return one, err
	case strings.HasPrefix(from, "guest:"):
		return one, apicore.Invalid("%s is a guest: run the command there", from)
	case c.IsManager():
		return one, model.NotFoundError{Kind: model.KindService, Name: from, Detail: ", and no running task or container has that name"}
	}
	return one, cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("no task or container of %s runs on this node, and only a manager can check from other nodes: run the command on a manager", from))
}

// composeContainer returns a container of a service of Compose, a running one if there is any, or the zero value. The
// service of a stack goes first.
func (c *checker) composeContainer(local []model.Container, from string) (model.Container, error) {
	if len(c.rules().FullNames(from)) > 0 {
		return model.Container{}, nil
	}
	list, err := model.ComposeContainers(local, from)
	if len(list) == 0 {
		return model.Container{}, err
	}
	return slices.MinFunc(list, func(a, b model.Container) int {
		return cmp.Or(remote.RunningFirst(a, b), cmp.Compare(a.Name, b.Name))
	}), nil
}

// canTry reports whether a task may have a sandbox. One that cannot reach its database often stays in state starting.
func canTry(t *swarm.Task) bool {
	return remote.TaskRuns(t) || t.Status.State == swarm.TaskStateStarting
}

// serviceOrigins returns one task on each of a service's nodes, a running one if there is any.
func (c *checker) serviceOrigins(s *swarm.Service) (list []origin, err error) {
	tasks, err := c.tasksOf(s.ID)
	seen := make(map[string]bool) // nodes
	for _, wanted := range []func(*swarm.Task) bool{remote.TaskRuns, canTry} {
		for i := range tasks {
			if t := &tasks[i]; wanted(t) && !seen[t.NodeID] && len(list) < maxCheckSources {
				seen[t.NodeID] = true
				list = append(list, origin{name: remote.TaskName(s.Spec.Name, t), service: s.Spec.Name, nodeID: t.NodeID})
			}
		}
	}
	return list, err
}

// instanceOrigins returns one instance of a sidecar service at each manager.
func (c *checker) instanceOrigins(ctx context.Context, serviceID string) (list []origin) {
	instances, _ := c.backend.Instances(ctx) // after an error the tasks remain
	for _, in := range instances {
		sameManager := func(o origin) bool { return o.nodeID == in.ManagerID }
		if in.ServiceID == serviceID && !slices.ContainsFunc(list, sameManager) {
			list = append(list, origin{name: in.Service + "." + in.Guest + ".guest", service: in.Service, nodeID: in.ManagerID, instanceID: in.ID})
		}
	}
	return list
}

func (c *checker) trace(ctx context.Context, o origin, req types.CheckRequest) diagnose.Source {
	s := diagnose.Source{Name: o.name, Service: o.service}
	if o.nodeID != "" && o.nodeID != c.Nodes.NodeID() {
		c.traceRemotely(ctx, o, req, &s)
		return s
	}
	if c.Swarm != nil {
		s.Node = c.server.system.System().Hostname
	}
	if o.instanceID != "" {
		s.Trace, s.Err = c.backend.TraceInstance(ctx, o.instanceID, req)
		return s
	}
	one, err := remote.FindContainer(c.server.containers.Containers(), cmp.Or(o.containerID, o.name))
	if err != nil || !one.Running() {
		s.Err = errors.New("it is not running")
		return s
	}
	s.Trace, s.Err = c.backend.Trace(ctx, one.ID, req)
	return s
}

// traceRemotely asks the node of a task for its trace, and completes s.
func (c *checker) traceRemotely(ctx context.Context, o origin, req types.CheckRequest, s *diagnose.Source) {
	node, err := c.Swarm.GetNode(o.nodeID)
	if err != nil {
		s.Err = errors.New("its node has left the swarm")
		return
	}
	query := url.Values{"task": {s.Name}, "instance": {o.instanceID}, "host": {req.Host}, "port": {strconv.Itoa(int(req.Port))}, "protocol": {req.Protocol}}
	a := remote.Ask[diagnose.Trace](ctx, c.Client, []swarm.Node{node}, url.URL{Path: tracePath, RawQuery: query.Encode()}, traceTimeout, remote.MaxAnswer)[0]
	s.Node, s.Trace = a.Hostname, a.Value
	if a.Err == nil {
		return
	}
	s.Err = nodeError(a.Err)
	switch {
	case errors.Is(a.Err, channel.ErrUnsupported), node.Status.State == swarm.NodeStateDown:
		s.Remedy = "Check from a task on a running node with this version of ovnd"
	case errors.Is(a.Err, syscall.ETIMEDOUT), errors.Is(a.Err, channel.ErrNoAnswer):
		s.Remedy = fmt.Sprintf(`The path between this manager and the node may be broken: see "ovnd doctor --peer %s", or run the command there`, node.Status.Addr)
	}
}

// nodeError says that err, which may call the node "it", is about the node of a task.
func nodeError(err error) error { return fmt.Errorf("the request to its node failed: %w", err) }
