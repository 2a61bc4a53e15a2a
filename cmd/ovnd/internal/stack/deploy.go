package stack

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/docker/cli/cli/compose/convert"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
)

// The values of Options.ResolveImage.
const (
	ResolveAlways  = "always"
	ResolveChanged = "changed"
	ResolveNever   = "never"
)

// updateAttempts limits the attempts to update a service that the manager changes at the same time.
const updateAttempts = 3

// Options configure [Deploy].
type Options struct {
	// CLI and Docker lead to a manager. CLI gets the warnings.
	CLI    *cli.CLI
	Docker client.APIClient
	// Out gets a line for each change, and Progress the states of the services.
	Out, Progress io.Writer

	// Prune removes the stack's services that its files no longer have.
	Prune bool
	// ResolveImage says when to look up the digest and the platforms of an image again.
	ResolveImage string
	// RegistryAuth returns the encoded credentials for an image. It may be nil.
	RegistryAuth func(image string) (string, error)
	// Pull may bring an image to the manager, and returns the name under which services find it. It may be nil.
	Pull func(ctx context.Context, image string) string

	// NetworksExist is called when they do, before the first service is created. It may be nil.
	NetworksExist func()

	// StateOf returns the state of a task's container, or nil if it is unknown. Without it Deploy asks the manager,
	// which knows those of its own node.
	StateOf func(context.Context, *swarm.Task) *container.State

	// Wait waits until all services are ready. Otherwise Deploy waits only for those that others depend on.
	Wait bool
	// Timeout limits the wait; 0 is no limit.
	Timeout time.Duration
	// ExcuseDrains keeps the time in which a new task waits for a drain delay from counting against Timeout.
	ExcuseDrains bool
	// Monitor is that of [rollout.Options].
	Monitor time.Duration
}

// A deployment is one call of Deploy.
type deployment struct {
	Options
	stack  *stackfile.Stack
	source rollout.Source

	newNetworks      []network.CreateRequest
	newAddrs         map[string][]netip.Addr // fixed ones, by network
	secrets, configs versions
	services         []*service      // by name
	pruned           []swarm.Service // to be removed
	ruleWarnings     ruleWarnings
}

// Deploy creates or updates a stack. If the manager refuses any part of it, nothing is changed.
func Deploy(ctx context.Context, s *stackfile.Stack, o Options) error {
	d := &deployment{
		Options: o, stack: s, ruleWarnings: newRuleWarnings(s),
		source:  rollout.Source{Manager: o.Docker, Services: ofStack(s.Name), Tasks: ofStack(s.Name), StateOf: o.StateOf},
		secrets: versions{kind: "secret", maxSize: maxSecretSize, api: secretAPI{o.Docker}, out: o.Out},
		configs: versions{kind: "config", maxSize: maxConfigSize, api: configAPI{o.Docker}, out: o.Out},
	}
	if err := d.checkNeverPulled(ctx); err != nil {
		return err
	}
	if err := d.plan(ctx); err != nil {
		return err
	}
	defer d.release(ctx)
	if err := d.prepare(ctx); err != nil {
		return err
	}
	if err := d.rollOut(ctx); err != nil {
		return err
	}
	if err := d.removeUnused(ctx); err != nil {
		d.CLI.Warn([]string{"earlier versions of configs or secrets stay until the next deployment: " + err.Error()})
	}
	return nil
}

// checkNeverPulled refuses an image with "pull_policy: never" that the manager would have to take from a registry.
func (d *deployment) checkNeverPulled(ctx context.Context) error {
	for _, s := range d.stack.Services {
		if !s.NeverPull {
			continue
		}
		image := s.Spec.TaskTemplate.ContainerSpec.Image
		if _, err := d.Docker.ImageInspect(ctx, image); cerrdefs.IsNotFound(err) {
			return fmt.Errorf("service %s has pull_policy: never, but this manager lacks the image %s: build or load it first", s.Spec.Name, image)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// isDocker reports whether the manager is Docker's engine, which cannot check a stack in advance.
func (d *deployment) isDocker(ctx context.Context) bool {
	v, err := d.Docker.ServerVersion(ctx, client.ServerVersionOptions{})
	return err == nil && v.Platform.Name != "ovnd"
}

func ofStack(name string) client.Filters {
	return make(client.Filters).Add("label", convert.LabelNamespace+"="+name)
}

// prepare makes all changes that come before the services. Pruning is first, because it frees ports.
func (d *deployment) prepare(ctx context.Context) error {
	for _, s := range d.pruned {
		fmt.Fprintln(d.Out, "Removing service", s.Spec.Name)
		if _, err := d.Docker.ServiceRemove(ctx, s.ID, client.ServiceRemoveOptions{}); err != nil {
			return fmt.Errorf("remove service %s: %w", s.Spec.Name, err)
		}
	}
	for _, n := range d.newNetworks {
		if err := d.createNetwork(ctx, &n); err != nil {
			return err
		}
	}
	if err := d.reserve(ctx, d.newAddrs); err != nil {
		return fmt.Errorf("reserve fixed addresses: %w", err)
	}
	if d.NetworksExist != nil {
		d.NetworksExist()
	}
	if err := d.secrets.deployAll(ctx); err != nil {
		return err
	}
	return d.configs.deployAll(ctx)
}

// submit creates or updates a service.
func (d *deployment) submit(ctx context.Context, r *service) error {
	spec, err := d.specOf(r)
	if err != nil {
		return err
	}
	var warnings []string
	if r.before == nil {
		warnings, err = d.create(ctx, r, spec)
	} else {
		warnings, err = d.update(ctx, r, spec)
	}
	if err != nil {
		return fmt.Errorf("service %s: %s", r.name(), cli.WithoutDaemon(err))
	}
	d.CLI.Warn(d.ruleWarnings.filter(r.name(), warnings))
	r.submitted = time.Now()
	// In Compose's dialect names answer before the health check, so dependents need not wait for it.
	r.watch = rollout.NewWatch(r.tasks, rollout.Options{Monitor: d.Monitor, AsksForChecks: d.stack.Dialect == stackfile.Compose})
	return nil
}

func (d *deployment) create(ctx context.Context, r *service, spec swarm.ServiceSpec) (warnings []string, err error) {
	fmt.Fprintln(d.Out, "Creating service", spec.Name)
	res, err := d.Docker.ServiceCreate(ctx, client.ServiceCreateOptions{Spec: spec, EncodedRegistryAuth: r.auth, QueryRegistry: d.resolves(r)})
	r.id = res.ID
	return res.Warnings, err
}

func (d *deployment) update(ctx context.Context, r *service, spec swarm.ServiceSpec) (warnings []string, err error) {
	r.id = r.before.ID
	fmt.Fprintf(d.Out, "Updating service %s (id: %s)\n", spec.Name, r.id)
	o := client.ServiceUpdateOptions{Version: r.before.Version, Spec: spec, EncodedRegistryAuth: r.auth, QueryRegistry: d.resolves(r)}
	for attempt := 1; ; attempt++ {
		res, err := d.Docker.ServiceUpdate(ctx, r.id, o)
		if err == nil || attempt == updateAttempts {
			return res.Warnings, err
		}
		// The version also changes when an earlier update makes progress.
		now, inspectErr := d.Docker.ServiceInspect(ctx, r.id, client.ServiceInspectOptions{})
		if inspectErr != nil || now.Service.Version == o.Version {
			return nil, errors.Join(err, inspectErr)
		}
		o.Version = now.Service.Version
	}
}

// resolves reports whether to look a service's image up.
func (d *deployment) resolves(r *service) bool {
	if d.ResolveImage == ResolveChanged {
		return !r.keepsImage()
	}
	return d.ResolveImage == ResolveAlways
}
