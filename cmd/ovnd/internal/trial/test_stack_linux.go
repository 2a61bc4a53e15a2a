package trial

import (
	"cmp"
	"context"
	"io"
	"slices"
	"time"

	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/access"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/compose"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stack"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// defaultTestNetwork is the command's network if the files have none.
	defaultTestNetwork = model.TestStack + "_default"
	// testMonitor is how long a task without a health check has to run before it is ready. A program that fails at
	// once has been reported by then: managers record the states of tasks every 100 ms.
	testMonitor = 150 * time.Millisecond
	// volumesLabel says whether a service's tasks stay with their volumes.
	volumesLabel = "ovnd.volumes"
)

// readFiles reads the Compose files, before anything is started.
func (r *testRun) readFiles(_ context.Context) error {
	r.stack = &compose.Stack{Name: model.TestStack}
	if len(r.flags.files) > 0 {
		project, err := compose.Load(compose.Options{
			Files: r.flags.files, Stdin: r.c.In, Profiles: r.flags.profiles, Dialect: compose.Compose, Warn: r.c.Warn,
		})
		if err != nil {
			return err
		}
		if r.stack, err = project.Stack(model.TestStack); err != nil {
			return err
		}
	}
	if r.flags.nodes > 1 {
		keepVolumesTogether(r.stack)
	}
	if len(r.stack.Networks) == 0 {
		r.stack.Networks = []network.CreateRequest{{Name: defaultTestNetwork, Driver: "overlay", Attachable: true}}
	}
	return r.limitServices()
}

// keepVolumesTogether gives named volumes the meaning that they have on one machine, although each node has its own.
// A task returns to the node of its data. Services that share a volume run on the manager, unless they have constraints.
func keepVolumesTogether(s *compose.Stack) {
	users := make(map[string][]*swarm.ServiceSpec) // by volume
	for i := range s.Services {
		spec := &s.Services[i].Spec
		for _, m := range spec.TaskTemplate.ContainerSpec.Mounts {
			if m.Type == mount.TypeVolume && m.Source != "" && !slices.Contains(users[m.Source], spec) {
				users[m.Source] = append(users[m.Source], spec)
			}
		}
	}
	for _, specs := range users {
		for _, spec := range specs {
			if spec.TaskTemplate.ContainerSpec.Labels[volumesLabel] == "" {
				spec.Labels[volumesLabel] = cmp.Or(spec.Labels[volumesLabel], "pin")
			}
			placement := spec.TaskTemplate.Placement
			if len(specs) > 1 && len(placement.Constraints) == 0 && spec.Mode.Global == nil {
				placement.Constraints = []string{"node.role==manager"}
			}
		}
	}
}

// deploy returns the command when all services are ready. It gets its addresses while they start.
func (r *testRun) deploy(ctx context.Context) (command *access.TestCommand, err error) {
	networks := make([]string, len(r.stack.Networks))
	for i, n := range r.stack.Networks {
		networks[i] = n.Name
	}
	var attaching errgroup.Group
	attach := func() (err error) {
		command, err = access.AttachTest(ctx, r.manager, networks, r.flags.egress)
		return err
	}
	err = stack.Deploy(ctx, r.stack, stack.Options{
		CLI: r.manager, Docker: r.docker, Out: io.Discard, Progress: r.c.Err, NetworksExist: func() { attaching.Go(attach) },
		ResolveImage: stack.ResolveNever, Wait: true, Timeout: r.flags.timeout, Monitor: testMonitor,
	})
	err = cmp.Or(err, attaching.Wait())
	return command, err
}
