package docker

import (
	"context"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/api/types"
)

// This file shows the guests that serve sidecar services among the tasks. Docker's API does not have them.

// instances returns the guests that serve sidecar services. Errors are printed as a warning.
func (s *apiClient) instances(ctx context.Context) (list []types.Instance) {
	api, err := s.cli.API()
	if err == nil {
		defer api.Close()
		list, err = api.Instances(ctx)
	}
	if err != nil && !cerrdefs.IsNotFound(err) && !cerrdefs.IsNotImplemented(err) {
		s.cli.Warn([]string{"guests that serve sidecar services are not shown: " + err.Error()})
	}
	return list
}

func isSidecar(service swarm.Service) bool {
	c := service.Spec.TaskTemplate.ContainerSpec
	return c != nil && strings.HasPrefix(c.Image, sidecarImage)
}

// countInstances adds guests to the services' numbers of tasks.
func (s *apiClient) countInstances(ctx context.Context, services []swarm.Service) {
	if !slices.ContainsFunc(services, isSidecar) {
		return
	}
	for _, in := range s.instances(ctx) {
		i := slices.IndexFunc(services, func(service swarm.Service) bool { return service.ID == in.ServiceID })
		if i < 0 || services[i].ServiceStatus == nil || in.State == types.InstanceDraining {
			continue
		}
		services[i].ServiceStatus.DesiredTasks++
		if in.State == types.InstanceReady {
			services[i].ServiceStatus.RunningTasks++
		}
	}
}

// addInstances adds guests to the tasks of `service ps`. With --quiet it adds none, because scripts pass
// those IDs to commands that need a task.
func (s *apiClient) addInstances(ctx context.Context, tasks []swarm.Task, filters client.Filters) []swarm.Task {
	if s.cmd == nil || s.cmd.Name() != "ps" || s.cmd.Parent().Name() != "service" || s.cmd.Flags().Changed("quiet") {
		return tasks
	}
	for _, in := range s.instances(ctx) {
		if t := instanceTask(in); instanceMatches(in, t.DesiredState, filters) {
			tasks = append(tasks, t)
		}
	}
	return tasks
}

// instanceTask describes an instance as a task. Docker's command prints the ID of an unknown node as it is,
// so the guest's name stands there.
func instanceTask(in types.Instance) swarm.Task {
	t := swarm.Task{
		ID: in.ID, ServiceID: in.ServiceID, NodeID: in.Guest + ".guest", DesiredState: swarm.TaskStateRunning, CreatedAt: in.Since,
		Spec:   swarm.TaskSpec{ContainerSpec: &swarm.ContainerSpec{Image: sidecarImage}},
		Status: swarm.TaskStatus{State: swarm.TaskStateRunning, Timestamp: in.Since},
	}
	switch in.State {
	case types.InstanceStarting:
		t.Status.State = swarm.TaskStateStarting
	case types.InstanceDraining:
		t.DesiredState = swarm.TaskStateShutdown
	}
	return t
}

// instanceMatches applies the filters of `service ps`. An instance is on no node, and has no labels.
func instanceMatches(in types.Instance, desired swarm.TaskState, filters client.Filters) bool {
	values := map[string]string{"service": in.ServiceID, "id": in.ID, "name": in.Service + "." + in.Guest + ".guest", "desired-state": string(desired)}
	for key, prefixes := range filters {
		value, found := values[key], false
		for prefix := range prefixes {
			if value != "" && strings.HasPrefix(value, prefix) {
				found = true
			}
		}
		if !found {
			return false
		}
	}
	return true
}
