package spec

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
)

// ErrNoImage is returned by Manager.PinImage if neither an image nor a program of that
// name exists.
var ErrNoImage = errors.New("No such image") //nolint:staticcheck // Docker's words

// ErrOnlyImage is an [ErrNoImage] for a name that must not become a program: it has a version, or its registry may have it.
var ErrOnlyImage = fmt.Errorf("%w", ErrNoImage)

// An ImageRequest asks for the meaning of a service's image.
type ImageRequest struct {
	Image   string // without a digest
	Current string // the service's present image; empty for a new service
	// EncodedRegistryAuth is as in Docker's API.
	EncodedRegistryAuth string
	// AllowUnknown accepts a name that may be a program although this node has none of
	// that name: the service runs only on other nodes.
	AllowUnknown bool
	// OtherNodes is the number of the swarm's other nodes, each of which may have the program.
	OtherNodes int
}

// pinImage lets Manager.PinImage decide the meaning of an image without a digest. It
// does not change the image of an existing service: a program must not become a
// container when the service is scaled.
func (m *Manager) pinImage(ctx context.Context, sw *Swarm, t *swarmapi.TaskSpec, current *swarmapi.Service, encodedAuth string) (notice string, err error) {
	c := t.GetContainer()
	if isPinned(c.Image) {
		return "", nil
	}
	req := ImageRequest{Image: c.Image, EncodedRegistryAuth: encodedAuth}
	if current != nil && current.Spec.Task.GetContainer() != nil {
		old := current.Spec.Task.GetContainer()
		if old.Image == c.Image {
			return "", nil
		}
		req.Current = old.Image
		if encodedAuth == "" && old.PullOptions != nil {
			req.EncodedRegistryAuth = old.PullOptions.RegistryAuth
		}
	}
	nodes, err := sw.Nodes()
	if err != nil {
		return "", err
	}
	if len(c.Command) == 0 { // an entrypoint such as sh would run on any node, whatever the name is
		req.AllowUnknown, req.OtherNodes = !m.mayRun(nodes, t), len(nodes)-1
	}
	image, notice, err := m.PinImage(ctx, req)
	isProgram := err == nil && image != c.Image && !isPinned(image)
	if errors.Is(err, ErrNoImage) || isProgram {
		docker, derr := sw.dockerNodes()
		switch {
		case derr != nil, len(docker) == 0:
		case errors.Is(err, ErrOnlyImage) && slices.ContainsFunc(Candidates(nodes, t.Placement), isOvnd):
			err = fmt.Errorf("%w If Docker's nodes have it, add --constraint engine.labels.%s!=true", err, LabelOvnd)
		default:
			return "", nil // Docker's nodes run the image, ovnd's a program of that name
		}
	}
	if err != nil {
		return "", errdefs.InvalidParameter(err)
	}
	c.Image = image
	return notice, nil
}

// mayRun reports whether this node can get a task with this placement.
func (m *Manager) mayRun(nodes []*swarmapi.Node, t *swarmapi.TaskSpec) bool {
	return slices.ContainsFunc(Candidates(nodes, t.Placement), func(n *swarmapi.Node) bool {
		return n.ID == m.NodeID && n.Spec.Availability == swarmapi.NodeAvailabilityActive
	})
}
