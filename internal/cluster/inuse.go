package cluster

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/api/naming"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// orphanTimeout is how long removeNetwork waits for the tasks of removed services.
	orphanTimeout  = 10 * time.Second
	orphanInterval = 20 * time.Millisecond // between two attempts
)

// removeNetwork removes a network. The tasks of a service that was just removed use the
// network until the manager ends them, so removeNetwork tries again if only those do.
func removeNetwork(ctx context.Context, ctl swarmapi.ControlClient, n *swarmapi.Network) (*swarmapi.RemoveNetworkResponse, error) {
	for end := time.Now().Add(orphanTimeout); ; {
		removed, err := ctl.RemoveNetwork(ctx, &swarmapi.RemoveNetworkRequest{NetworkID: n.ID})
		if usedByLease(ctx, ctl, err) {
			if err := removeGuestLeases(ctx, ctl, n); err != nil {
				return nil, err
			}
			continue
		}
		if err == nil || time.Now().After(end) || !usedByOrphan(ctx, ctl, err) {
			return removed, nameUser(ctx, ctl, n, err)
		}
		if !backoff.Sleep(ctx, orphanInterval) {
			return nil, nameUser(ctx, ctl, n, err)
		}
	}
}

// usedByLease reports whether err is the refusal to remove a network because of a lease.
func usedByLease(ctx context.Context, ctl swarmapi.ControlClient, err error) bool {
	_, id, ok := strings.Cut(status.Convert(err).Message(), " is in use by service ")
	if !ok {
		return false
	}
	s, err := ctl.GetService(ctx, &swarmapi.GetServiceRequest{ServiceID: id})
	if isNotFound(err) {
		return true
	}
	return err == nil && isLease(s.Service)
}

// usedByOrphan reports whether err is the refusal to remove a network because of a task
// whose service does not exist any more.
func usedByOrphan(ctx context.Context, ctl swarmapi.ControlClient, err error) bool {
	_, id, ok := strings.Cut(status.Convert(err).Message(), " is in use by task ")
	if !ok {
		return false
	}
	t, err := ctl.GetTask(ctx, &swarmapi.GetTaskRequest{TaskID: id})
	if err != nil || t.Task.ServiceID == "" {
		return isNotFound(err) // else a process that was attached by hand
	}
	_, err = ctl.GetService(ctx, &swarmapi.GetServiceRequest{ServiceID: t.Task.ServiceID})
	return isNotFound(err)
}

// nameUser replaces the IDs in SwarmKit's refusal to remove a network by the names that
// users know.
func nameUser(ctx context.Context, ctl swarmapi.ControlClient, n *swarmapi.Network, err error) error {
	_, user, ok := strings.Cut(status.Convert(err).Message(), " is in use by ")
	if !ok {
		return err
	}
	if id, ok := strings.CutPrefix(user, "service "); ok {
		if s, err := ctl.GetService(ctx, &swarmapi.GetServiceRequest{ServiceID: id}); err == nil {
			user = "service " + s.Service.Spec.Annotations.Name
		}
	} else if t, err := ctl.GetTask(ctx, &swarmapi.GetTaskRequest{TaskID: strings.TrimPrefix(user, "task ")}); err == nil {
		user = taskName(ctx, ctl, t.Task)
	}
	return inUse(n, user)
}

func inUse(n *swarmapi.Network, user string) error {
	return errdefs.Forbidden(fmt.Errorf("network %s is in use by %s: remove or stop that first", n.Spec.Annotations.Name, user))
}

// taskName returns a task's name as in `service ps`, or the container's ID as in `ps`
// for an attached process, and the node.
func taskName(ctx context.Context, ctl swarmapi.ControlClient, t *swarmapi.Task) string {
	name := "task " + naming.Task(t)
	if a := t.Spec.GetAttachment(); a != nil {
		name = fmt.Sprintf("container %.12s", a.ContainerID)
	}
	node, err := ctl.GetNode(ctx, &swarmapi.GetNodeRequest{NodeID: t.NodeID})
	if err != nil || node.Node.Description == nil {
		return name
	}
	return name + " on node " + node.Node.Description.Hostname
}
