package docker

import (
	"context"
	"slices"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
)

// A platformClient records the platforms of images where Docker's client would pin them. The node does that.
type platformClient struct{ client.APIClient }

// ServiceCreate implements client.ServiceAPIClient.
func (s platformClient) ServiceCreate(ctx context.Context, o client.ServiceCreateOptions) (client.ServiceCreateResult, error) {
	if o.QueryRegistry {
		s.setPlatforms(ctx, &o.Spec.TaskTemplate, o.EncodedRegistryAuth)
		o.QueryRegistry = false
	}
	return s.APIClient.ServiceCreate(ctx, o)
}

// ServiceUpdate implements client.ServiceAPIClient.
func (s platformClient) ServiceUpdate(ctx context.Context, id string, o client.ServiceUpdateOptions) (client.ServiceUpdateResult, error) {
	if o.QueryRegistry {
		s.setPlatforms(ctx, &o.Spec.TaskTemplate, o.EncodedRegistryAuth)
		o.QueryRegistry = false
	}
	return s.APIClient.ServiceUpdate(ctx, id, o)
}

// setPlatforms records the platforms for which a task's image exists, so that the scheduler
// passes over other nodes. Unlike Docker's client it leaves the image's name as it is: the
// manager decides what that means, and reports an image that it cannot find.
func (s platformClient) setPlatforms(ctx context.Context, task *swarm.TaskSpec, encodedAuth string) {
	if task.ContainerSpec == nil {
		return
	}
	found, _ := s.DistributionInspect(ctx, task.ContainerSpec.Image, client.DistributionInspectOptions{EncodedRegistryAuth: encodedAuth})
	var platforms []swarm.Platform
	for _, p := range found.Platforms {
		next := swarm.Platform{OS: p.OS, Architecture: p.Architecture}
		if next.Architecture == "arm" {
			next.Architecture = "" // nodes report armv7l and the like, which SwarmKit would not match
		}
		if !slices.Contains(platforms, next) {
			platforms = append(platforms, next)
		}
	}
	if task.Placement == nil && len(platforms) > 0 {
		task.Placement = &swarm.Placement{}
	}
	if task.Placement != nil {
		task.Placement.Platforms = platforms // also none: those of a former image must not stay
	}
}
