package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
)

type object interface{ GetID() string }

// A kind finds the swarm's objects of one type.
type kind[T object] struct {
	name string
	list func(context.Context, swarmapi.ControlClient, filter) ([]T, error)
	// describe helps a user to choose among the objects that fit a name. Nil: their IDs have to do.
	describe func(T) string
}

// maxCandidates limits the objects that the error for an ambiguous name lists.
const maxCandidates = 10

func isDown(n *swarmapi.Node) bool { return n.Status.State == swarmapi.NodeStatus_DOWN }
func isUp(n *swarmapi.Node) bool   { return !isDown(n) }

// describeNode tells a node from others of its name. A machine that has joined again is listed twice, and a guess could
// hit the replacement of a lost node.
func describeNode(n *swarmapi.Node) string {
	return strings.ToLower(fmt.Sprintf("%s (%s, %s)", n.ID, n.Status.State, n.Spec.DesiredRole))
}

// A filter selects objects. Nodes, services and tasks use only Names and IDPrefixes of it.
type filter = swarmapi.ListSecretsRequest_Filters

// SwarmKit has generated types for each kind, which share no interface.
var (
	nodeKind = kind[*swarmapi.Node]{name: "node", describe: describeNode, list: func(ctx context.Context, ctl swarmapi.ControlClient, f filter) ([]*swarmapi.Node, error) {
		resp, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{Filters: &swarmapi.ListNodesRequest_Filters{Names: f.Names, IDPrefixes: f.IDPrefixes}})
		if err != nil {
			return nil, err
		}
		return resp.Nodes, nil
	}}
	serviceKind = kind[*swarmapi.Service]{name: "service", list: func(ctx context.Context, ctl swarmapi.ControlClient, f filter) ([]*swarmapi.Service, error) {
		resp, err := ctl.ListServices(ctx, &swarmapi.ListServicesRequest{Filters: &swarmapi.ListServicesRequest_Filters{Names: f.Names, IDPrefixes: f.IDPrefixes}})
		if err != nil {
			return nil, err
		}
		return slices.DeleteFunc(resp.Services, isLease), nil
	}}
	taskKind = kind[*swarmapi.Task]{name: "task", list: func(ctx context.Context, ctl swarmapi.ControlClient, f filter) ([]*swarmapi.Task, error) {
		resp, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{Filters: &swarmapi.ListTasksRequest_Filters{Names: f.Names, IDPrefixes: f.IDPrefixes}})
		if err != nil {
			return nil, err
		}
		return resp.Tasks, nil
	}}
	networkKind = kind[*swarmapi.Network]{name: "network", list: func(ctx context.Context, ctl swarmapi.ControlClient, f filter) ([]*swarmapi.Network, error) {
		resp, err := ctl.ListNetworks(ctx, &swarmapi.ListNetworksRequest{Filters: (*swarmapi.ListNetworksRequest_Filters)(&f)})
		if err != nil {
			return nil, err
		}
		return resp.Networks, nil
	}}
	secretKind = kind[*swarmapi.Secret]{name: "secret", list: func(ctx context.Context, ctl swarmapi.ControlClient, f filter) ([]*swarmapi.Secret, error) {
		resp, err := ctl.ListSecrets(ctx, &swarmapi.ListSecretsRequest{Filters: &f})
		if err != nil {
			return nil, err
		}
		return resp.Secrets, nil
	}}
	configKind = kind[*swarmapi.Config]{name: "config", list: func(ctx context.Context, ctl swarmapi.ControlClient, f filter) ([]*swarmapi.Config, error) {
		resp, err := ctl.ListConfigs(ctx, &swarmapi.ListConfigsRequest{Filters: (*swarmapi.ListConfigsRequest_Filters)(&f)})
		if err != nil {
			return nil, err
		}
		return resp.Configs, nil
	}}
)

// find looks up an object as Docker does: by full ID, else by full name, else by
// unique ID prefix.
func (k kind[T]) find(ctx context.Context, ctl swarmapi.ControlClient, input string) (T, error) {
	var zero T
	byPrefix, err := k.list(ctx, ctl, filter{IDPrefixes: []string{input}})
	if err != nil {
		return zero, err
	}
	for _, obj := range byPrefix {
		if obj.GetID() == input {
			return obj, nil
		}
	}
	matches, err := k.list(ctx, ctl, filter{Names: []string{input}})
	if err != nil {
		return zero, err
	}
	if len(matches) == 0 {
		matches = byPrefix
	}
	switch len(matches) {
	case 0:
		return zero, errdefs.NotFound(fmt.Errorf("%s %s not found", k.name, input))
	case 1:
		return matches[0], nil
	}
	return zero, k.ambiguous(input, matches)
}

// ambiguous returns the error for a name or a prefix that fits several objects.
func (k kind[T]) ambiguous(input string, matches []T) error {
	candidates := make([]string, min(len(matches), maxCandidates))
	for i := range candidates {
		if candidates[i] = matches[i].GetID(); k.describe != nil {
			candidates[i] = k.describe(matches[i])
		}
	}
	return invalid("%s %s is ambiguous (%d matches found): use one of the IDs %s", k.name, input, len(matches), strings.Join(candidates, ", "))
}

// change finds an object on the local manager and calls f with it.
func (k kind[T]) change(l *localNode, input string, f func(context.Context, swarmapi.ControlClient, T) (any, error)) error {
	_, err := onManager(context.Background(), l, func(ctx context.Context, ctl swarmapi.ControlClient) (any, error) {
		obj, err := k.find(ctx, ctl, input)
		if err != nil {
			return nil, err
		}
		return f(ctx, ctl, obj)
	})
	return err
}

// getOne finds an object on the local manager and converts it for Docker's API.
func getOne[T object, Out any](l *localNode, k kind[T], input string, convert func(T) Out) (Out, error) {
	return onManager(context.Background(), l, func(ctx context.Context, ctl swarmapi.ControlClient) (out Out, err error) {
		obj, err := k.find(ctx, ctl, input)
		if err != nil {
			return out, err
		}
		return convert(obj), nil
	})
}

// getAll lists objects on the local manager and converts them for Docker's API.
func getAll[T object, Out any](l *localNode, k kind[T], f filter, convert func(T) Out) ([]Out, error) {
	return onManager(context.Background(), l, func(ctx context.Context, ctl swarmapi.ControlClient) ([]Out, error) {
		objects, err := k.list(ctx, ctl, f)
		if err != nil {
			return nil, err
		}
		out := make([]Out, len(objects))
		for i, obj := range objects {
			out[i] = convert(obj)
		}
		return out, nil
	})
}
