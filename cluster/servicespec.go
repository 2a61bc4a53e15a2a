package cluster

import (
	"context"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/spec"
)

// CreateService creates a service. Networks are given by name or ID. [Config.PinImage]
// decides whether to pin the image; the last argument has no effect.
func (a *serviceAPI) CreateService(wanted swarm.ServiceSpec, encodedAuth string, _ bool) (*swarm.ServiceCreateResponse, error) {
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarm.ServiceCreateResponse, error) {
		s, warnings, err := a.serviceSpec(ctx, ctl, spec.Request{Spec: wanted, EncodedRegistryAuth: encodedAuth})
		if err != nil {
			return nil, err
		}
		resp, err := ctl.CreateService(ctx, &swarmapi.CreateServiceRequest{Spec: s})
		if err != nil {
			return nil, err
		}
		return &swarm.ServiceCreateResponse{ID: resp.Service.ID, Warnings: warnings}, nil
	})
}

// UpdateService changes the service with this ID, name or unique ID prefix. version is
// the version of the service that the caller read. A rollback ignores wanted.
func (a *serviceAPI) UpdateService(input string, version uint64, wanted swarm.ServiceSpec, opts swarmbackend.ServiceUpdateOptions, _ bool) (*swarm.ServiceUpdateResponse, error) {
	rollback := swarmapi.UpdateServiceRequest_NONE
	switch opts.Rollback {
	case "", "none":
	case "previous":
		rollback = swarmapi.UpdateServiceRequest_PREVIOUS
	default:
		return nil, invalid("unrecognized rollback option %s", opts.Rollback)
	}
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarm.ServiceUpdateResponse, error) {
		current, err := serviceKind.find(ctx, ctl, input)
		if err != nil {
			return nil, err
		}
		s, warnings, err := a.serviceSpec(ctx, ctl, spec.Request{Spec: wanted, Current: current, EncodedRegistryAuth: opts.EncodedRegistryAuth, AuthFrom: opts.RegistryAuthFrom})
		if err != nil {
			return nil, err
		}
		_, err = ctl.UpdateService(ctx, &swarmapi.UpdateServiceRequest{
			ServiceID:      current.ID,
			Spec:           s,
			ServiceVersion: &swarmapi.Version{Index: version},
			Rollback:       rollback,
		})
		if err != nil {
			return nil, err
		}
		return &swarm.ServiceUpdateResponse{Warnings: warnings}, nil
	})
}

// serviceSpec converts and checks the spec of a service.
func (a *serviceAPI) serviceSpec(ctx context.Context, ctl swarmapi.ControlClient, req spec.Request) (*swarmapi.ServiceSpec, []string, error) {
	if a.cfg.Tasks == nil {
		return nil, nil, errNoServices
	}
	m := spec.Manager{
		NodeID: a.NodeID(), Node: a.nodeDescription(),
		PinImage: a.cfg.PinImage, CheckPorts: a.cfg.CheckPorts, CheckTask: a.cfg.CheckTask, HostNetwork: a.cfg.HostNetwork,
	}
	return m.Service(ctx, spec.NewSwarm(ctx, ctl), req)
}
