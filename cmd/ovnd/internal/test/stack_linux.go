package test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/sandboxed"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stack"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// defaultTestNetwork is the command's network if the files have none.
	defaultTestNetwork = model.TestStack + "_default"
	// testMonitor is how long a task without a health check has to run before it is ready. A program that fails at
	// once has ended by then.
	testMonitor = 150 * time.Millisecond
)

// readFiles reads the Compose files, before anything is started.
func (r *testRun) readFiles() error {
	r.stack = &stackfile.Stack{Name: model.TestStack}
	if len(r.flags.files) > 0 {
		project, err := stackfile.Load(stackfile.Options{
			Files: r.flags.files, Stdin: r.c.In, Profiles: r.flags.profiles, Dialect: stackfile.Compose, Warn: r.c.Warn,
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
	nameAsCompose(r.stack)
	if len(commandNetworks(r.stack)) == 0 {
		r.stack.Networks = append(r.stack.Networks, network.CreateRequest{Name: defaultTestNetwork, Driver: "overlay", Attachable: true})
	}
	imitateBridges(r.stack)
	return r.limitServices()
}

// commandNetworks returns the networks that the command joins: all but those of services with network_mode: none.
func commandNetworks(s *stackfile.Stack) (names []string) {
	for _, n := range s.Networks {
		if n.Attachable {
			names = append(names, n.Name)
		}
	}
	return names
}

// imitateBridges gives the networks multicast, broadcast and the default route, which Compose's bridges have, unless the file decides.
func imitateBridges(s *stackfile.Stack) {
	for i := range s.Networks {
		options := map[string]string{directory.OptionMulticast: "true"}
		if !s.Networks[i].Internal {
			options[directory.OptionDefaultRoute] = "true"
		}
		maps.Copy(options, s.Networks[i].Options)
		s.Networks[i].Options = options
	}
}

// keepVolumesTogether gives named volumes the meaning that they have on one machine, although each node has its own.
// A task returns to the node of its data. Services that share a volume run on the manager, unless they have constraints.
func keepVolumesTogether(s *stackfile.Stack) {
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
			if spec.TaskTemplate.ContainerSpec.Labels[label.Volumes.Key] == "" {
				spec.Labels[label.Volumes.Key] = cmp.Or(spec.Labels[label.Volumes.Key], label.VolumesPin)
			}
			placement := spec.TaskTemplate.Placement
			if len(specs) > 1 && len(placement.Constraints) == 0 && spec.Mode.Global == nil {
				placement.Constraints = []string{"node.role==manager"}
			}
		}
	}
}

// nameAsCompose lets the names of services answer from the start of their tasks. That of a single task leads to its own
// address, unless the file asks for a VIP. The services keep their VIPs, which published ports and scaling need.
func nameAsCompose(s *stackfile.Stack) {
	for i := range s.Services {
		spec := &s.Services[i].Spec
		aliases := []string{directory.AliasEarly}
		if isSingle(spec) && spec.EndpointSpec.Mode != swarm.ResolutionModeVIP {
			aliases = append(aliases, directory.AliasSingle)
		}
		for j, n := range spec.TaskTemplate.Networks {
			if container.NetworkMode(n.Target).IsUserDefined() {
				spec.TaskTemplate.Networks[j].Aliases = slices.Concat(n.Aliases, aliases)
			}
		}
	}
}

// isSingle reports whether a service has one task.
func isSingle(spec *swarm.ServiceSpec) bool {
	return spec.Mode.Replicated != nil && *cmp.Or(spec.Mode.Replicated.Replicas, new(uint64(1))) == 1
}

// shareTmpfsVolumes replaces each tmpfs volume that several tasks mount by a directory of the swarm. A node would give
// each task a tmpfs of its own.
func (r *testRun) shareTmpfsVolumes() error {
	drivers := make(map[string][]*mount.Driver) // by volume, twice if the service has several tasks
	for _, s := range r.stack.Services {
		for _, m := range s.Spec.TaskTemplate.ContainerSpec.Mounts {
			if m.VolumeOptions == nil || m.VolumeOptions.DriverConfig == nil || m.VolumeOptions.DriverConfig.Options["type"] != "tmpfs" {
				continue
			}
			drivers[m.Source] = append(drivers[m.Source], m.VolumeOptions.DriverConfig)
			if !isSingle(&s.Spec) {
				drivers[m.Source] = append(drivers[m.Source], m.VolumeOptions.DriverConfig)
			}
		}
	}
	for name, list := range drivers {
		var tmpfs model.TaskMount
		if len(list) == 1 || tmpfs.SetTmpfs(list[0].Options["o"]) != nil { // the manager refuses wrong options
			continue
		}
		if tmpfs.Size > 0 || tmpfs.Tmpfs != "" || tmpfs.Mode != 0 || tmpfs.ReadOnly {
			r.c.Warn([]string{"volume " + name + ": its tmpfs options have no effect: tasks share it as a directory that all users may write"})
		}
		dir, err := os.MkdirTemp(r.swarm.ImageDir, "tmpfs-")
		if err == nil {
			err = os.Chmod(dir, 0o777|os.ModeSticky)
		}
		if err != nil {
			return fmt.Errorf("volume %s: %w", name, err)
		}
		for _, driver := range list {
			driver.Options = map[string]string{"type": "none", "o": "bind", "device": dir}
		}
	}
	return nil
}

// deploy returns the command when all services are ready. It gets its addresses while they start.
func (r *testRun) deploy(ctx context.Context) (command *sandboxed.TestCommand, err error) {
	if err := r.shareTmpfsVolumes(); err != nil {
		return nil, err
	}
	nodes := r.connectNodes()
	defer nodes.close()
	var attaching errgroup.Group
	attach := func() (err error) {
		command, err = sandboxed.AttachTest(ctx, r.manager, commandNetworks(r.stack), r.flags.egress, r.keepsPodNetwork())
		return err
	}
	err = stack.Deploy(ctx, r.stack, stack.Options{
		CLI: r.manager, Docker: r.docker, Out: io.Discard, Progress: r.c.Err, NetworksExist: func() { attaching.Go(attach) },
		ResolveImage: stack.ResolveNever, Wait: true, Timeout: r.flags.timeout, Monitor: testMonitor, StateOf: nodes.stateOf,
	})
	err = cmp.Or(err, attaching.Wait())
	return command, err
}
