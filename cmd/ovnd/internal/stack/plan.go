package stack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
)

// plan compares the stack with the swarm, and checks it. After an error nothing has changed.
func (d *deployment) plan(ctx context.Context) (err error) {
	if err := d.planServices(ctx); err != nil {
		return err
	}
	if d.newNetworks, err = d.planNetworks(ctx); err != nil {
		return err
	}
	if err := errors.Join(d.secrets.plan(ctx, d.stack.Secrets), d.configs.plan(ctx, d.stack.Configs), d.checkBuilt(ctx), d.planAddresses(ctx)); err != nil {
		return err
	}
	created, err := d.createBindDirs(ctx) // the manager looks for them
	if err == nil {
		err = d.checkOnManager(ctx)
	}
	if err != nil {
		for _, dir := range slices.Backward(created) {
			_ = os.Remove(dir) // somebody else uses it by now
		}
		return err
	}
	for _, r := range d.services {
		d.CLI.Warn(r.warnRereadings(d.stack.Rereadings))
	}
	d.CLI.Warn(d.externalWarnings())
	return nil
}

func (d *deployment) planServices(ctx context.Context) error {
	seen, err := d.source.Look(ctx)
	if err != nil {
		return err
	}
	for i := range d.stack.Services {
		r := newService(&d.stack.Services[i], seen)
		if d.RegistryAuth != nil {
			if r.auth, err = d.RegistryAuth(r.image()); err != nil {
				return err
			}
		}
		if d.Pull != nil && r.Build == nil && (!r.keepsImage() || d.ResolveImage == ResolveAlways) {
			r.pulled = d.Pull(ctx, r.image())
		}
		d.services = append(d.services, r)
	}
	for _, s := range seen.Services {
		if d.Prune && !d.isInFiles(s.Spec.Name) {
			d.pruned = append(d.pruned, s)
		}
	}
	if err := d.checkRenames(seen); err != nil {
		return fmt.Errorf("%w\nNothing was deployed", err)
	}
	return nil
}

func (d *deployment) isInFiles(service string) bool {
	return d.service(service) != nil || slices.Contains(d.stack.Inactive, service)
}

// service returns the service of a name, or nil.
func (d *deployment) service(name string) *service {
	if i := slices.IndexFunc(d.services, func(r *service) bool { return r.name() == name }); i >= 0 {
		return d.services[i]
	}
	return nil
}

// checkBuilt returns an error for each image that the files build, and that the node lacks.
func (d *deployment) checkBuilt(ctx context.Context) error {
	var errs []error
	for _, r := range d.services {
		if r.Build == nil {
			continue
		}
		_, err := d.Docker.ImageInspect(ctx, r.image())
		if cerrdefs.IsNotFound(err) {
			err = fmt.Errorf("service %s: image %s is not built yet. Run \"docker compose build\", or: %s build -t %[2]s %[4]s",
				r.name(), r.image(), d.CLI.Program(), cli.ShellQuote(r.Build.Context))
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// createBindDirs creates the missing sources of bind mounts, as Compose does, and returns the new directories, parents
// first. In a swarm of several machines only those below the stack's directory are taken to be meant for this one.
func (d *deployment) createBindDirs(ctx context.Context) (created []string, err error) {
	var dirs []string
	for _, r := range d.services {
		dirs = append(dirs, r.BindDirs...)
	}
	host, err := d.CLI.APIHost()
	if len(dirs) == 0 || !strings.HasPrefix(host, "unix://") {
		return nil, err
	}
	nodes, err := d.Docker.NodeList(ctx, client.NodeListOptions{})
	if err != nil {
		return nil, err
	}
	isOneMachine := len(nodes.Items) == 1 || d.stack.Dialect == stackfile.Compose
	for _, dir := range dirs {
		isHere := isOneMachine || strings.HasPrefix(dir, d.stack.Dir+string(filepath.Separator))
		if isHere && filepath.Ext(dir) != ".sock" { // the node has its own socket for Docker's
			made, err := makeDirs(dir)
			created = append(created, made...)
			if err != nil { // the manager refuses it, if only this node would do
				d.CLI.Warn([]string{"cannot create the source of a bind mount: " + err.Error()})
			}
		}
	}
	return created, nil
}

// makeDirs is os.MkdirAll that returns the new directories, and accepts a file.
func makeDirs(dir string) (created []string, err error) {
	if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) || dir == filepath.Dir(dir) {
		return nil, nil
	}
	if created, err = makeDirs(filepath.Dir(dir)); err == nil {
		err = os.Mkdir(dir, 0o777)
	}
	if err != nil {
		return created, err
	}
	return append(created, dir), nil
}

// checkOnManager asks the manager whether it would accept all networks and services.
func (d *deployment) checkOnManager(ctx context.Context) error {
	request := types.StackCheck{Networks: d.newNetworks}
	for _, s := range d.pruned {
		request.Removed = append(request.Removed, s.Spec.Name)
	}
	for _, r := range d.services {
		spec, err := d.specOf(r)
		if err != nil {
			return err
		}
		request.Services = append(request.Services, types.StackService{Spec: spec, EncodedRegistryAuth: r.auth})
	}
	api, err := d.CLI.API()
	if err != nil {
		return err
	}
	defer api.Close()
	switch err := api.CheckStack(ctx, request); {
	case err != nil && d.isDocker(ctx):
	case err != nil && d.stack.Dialect == stackfile.Compose && strings.Contains(err.Error(), "No such image"): // Docker's words
		return fmt.Errorf("%s\nA test has a cache of its own: load an image into it by docker save IMAGE | ovnd test --load - …", cli.WithoutDaemon(err))
	case err != nil:
		return fmt.Errorf("%s\nNothing was deployed", cli.WithoutDaemon(err))
	}
	return nil
}

// specOf returns the spec to send for a service.
func (d *deployment) specOf(r *service) (swarm.ServiceSpec, error) {
	spec := r.Spec
	container := *spec.TaskTemplate.ContainerSpec
	container.Image = cmp.Or(r.pulled, container.Image)
	spec.TaskTemplate.ContainerSpec = &container
	if err := d.referToFiles(&container); err != nil {
		return spec, fmt.Errorf("service %s: %w", r.name(), err)
	}
	if r.before == nil || r.before.Spec.TaskTemplate.ContainerSpec == nil {
		return spec, nil
	}
	old := &r.before.Spec.TaskTemplate
	if r.keepsImage() && d.ResolveImage != ResolveAlways {
		container.Image = old.ContainerSpec.Image
	}
	spec.TaskTemplate.ForceUpdate = old.ForceUpdate
	if r.hasGivenUp {
		spec.TaskTemplate.ForceUpdate++
	}
	keepEquivalent(&container, old.ContainerSpec)
	return spec, nil
}

// keepEquivalent keeps the lists of an old spec that differ from the new ones only in order or spelling. SwarmKit
// would replace the tasks, and Docker's loader writes these lists in other ways than ours.
func keepEquivalent(spec, old *swarm.ContainerSpec) {
	if slices.Equal(normalHosts(spec.Hosts), normalHosts(old.Hosts)) {
		spec.Hosts = old.Hosts
	}
	if reflect.DeepEqual(normalMounts(spec.Mounts), normalMounts(old.Mounts)) {
		spec.Mounts = old.Mounts
	}
}

func normalHosts(hosts []string) []string { return slices.Compact(slices.Sorted(slices.Values(hosts))) }

func normalMounts(mounts []mount.Mount) (normal []mount.Mount) {
	for _, m := range mounts {
		m.Source, m.Target = path.Clean(m.Source), path.Clean(m.Target)
		m.Consistency = "" // managers do not store it
		if b := m.BindOptions; b != nil && *b == (mount.BindOptions{Propagation: mount.PropagationRPrivate}) {
			m.BindOptions = nil // the default
		}
		normal = append(normal, m)
	}
	slices.SortFunc(normal, func(a, b mount.Mount) int { return strings.Compare(a.Target, b.Target) })
	return normal
}
