package docker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/docker/cli/cli/compose/convert"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"
)

const (
	// labelVersionOf has the name in the stack file of a later version of a config or secret.
	labelVersionOf = "ovnd.version-of"
	// maxFileName is SwarmKit's limit for the names of configs and secrets.
	maxFileName = 64
)

// A stackVersions is the client of `stack deploy`. Configs and secrets cannot be changed, and Docker's
// command stops at one that differs from its file. This client tells the command that each exists, and where
// the command updates one, finds or creates the version with that content: NAME, NAME-v2, NAME-v3.
type stackVersions struct {
	client.APIClient
	configs, secrets versions
}

// keepVersions makes `stack deploy` roll out changed configs and secrets.
func (d *dockerCLI) keepVersions(cmd *cobra.Command) {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		api := d.client.APIClient
		s := &stackVersions{api, newVersions("config", configAPI{api}, d.out), newVersions("secret", secretAPI{api}, d.out)}
		d.client.APIClient = s
		if err := run(cmd, args); err != nil {
			return err
		}
		if err := s.removeUnused(cmd.Context(), args[0]); err != nil {
			d.c.Warn([]string{"earlier versions of configs or secrets stay until the next deployment: " + err.Error()})
		}
		return nil
	}
}

// ServiceCreate implements client.ServiceAPIClient.
func (s *stackVersions) ServiceCreate(ctx context.Context, o client.ServiceCreateOptions) (client.ServiceCreateResult, error) {
	s.rename(o.Spec.TaskTemplate.ContainerSpec)
	return s.APIClient.ServiceCreate(ctx, o)
}

// ServiceUpdate implements client.ServiceAPIClient.
func (s *stackVersions) ServiceUpdate(ctx context.Context, id string, o client.ServiceUpdateOptions) (client.ServiceUpdateResult, error) {
	s.rename(o.Spec.TaskTemplate.ContainerSpec)
	return s.APIClient.ServiceUpdate(ctx, id, o)
}

// rename gives references the names of their versions.
func (s *stackVersions) rename(spec *swarm.ContainerSpec) {
	for _, ref := range spec.Configs {
		if v, ok := s.configs.current[ref.ConfigName]; ok {
			ref.ConfigName = v.Name
		}
	}
	for _, ref := range spec.Secrets {
		if v, ok := s.secrets.current[ref.SecretName]; ok {
			ref.SecretName = v.Name
		}
	}
}

// removeUnused removes the stack's earlier versions that no service or task has, and no rollback needs.
func (s *stackVersions) removeUnused(ctx context.Context, stack string) error {
	earlierConfigs, earlierSecrets := s.configs.earlier(stack), s.secrets.earlier(stack)
	if len(earlierConfigs)+len(earlierSecrets) == 0 {
		return nil
	}
	used, err := s.usedIDs(ctx)
	if err != nil {
		return err
	}
	return errors.Join(s.configs.remove(ctx, earlierConfigs, used), s.secrets.remove(ctx, earlierSecrets, used))
}

func (s *stackVersions) usedIDs(ctx context.Context) (map[string]bool, error) {
	services, err := s.ServiceList(ctx, client.ServiceListOptions{})
	if err != nil {
		return nil, err
	}
	tasks, err := s.TaskList(ctx, client.TaskListOptions{Filters: make(client.Filters).Add("desired-state", "running", "ready")})
	if err != nil {
		return nil, err
	}
	var specs []*swarm.ContainerSpec
	for _, service := range services.Items {
		specs = append(specs, service.Spec.TaskTemplate.ContainerSpec)
		if service.PreviousSpec != nil {
			specs = append(specs, service.PreviousSpec.TaskTemplate.ContainerSpec)
		}
	}
	for _, task := range tasks.Items {
		specs = append(specs, task.Spec.ContainerSpec)
	}
	used := make(map[string]bool)
	for _, spec := range slices.DeleteFunc(specs, func(c *swarm.ContainerSpec) bool { return c == nil }) {
		for _, ref := range spec.Configs {
			used[ref.ConfigID] = true
		}
		for _, ref := range spec.Secrets {
			used[ref.SecretID] = true
		}
	}
	return used, nil
}

// versions are the configs or the secrets of a swarm, for one deployment.
type versions struct {
	kind    string
	api     fileAPI
	out     io.Writer
	all     []storedFile          // before the deployment
	current map[string]storedFile // by the name in the stack file
}

func newVersions(kind string, api fileAPI, out io.Writer) versions {
	return versions{kind: kind, api: api, out: out, current: make(map[string]storedFile)}
}

// isVersionOf reports whether f is the first or a later version of a name.
func (f storedFile) isVersionOf(name string) bool {
	return f.Name == name || f.Labels[labelVersionOf] == name
}

// deploy makes the version with the content of want the current one.
func (v *versions) deploy(ctx context.Context, want swarm.SecretSpec) (err error) {
	if len(v.current) == 0 {
		if v.all, err = v.api.list(ctx); err != nil {
			return err
		}
	}
	name, exists := want.Name, false
	for _, have := range v.all {
		if !have.isVersionOf(name) {
			continue
		}
		exists = true
		if same, err := v.adopt(ctx, have, want); same || err != nil {
			v.current[name] = have
			return err
		}
	}
	if exists {
		want = asVersion(want, v.nextName(name))
	}
	fmt.Fprintln(v.out, "Creating", v.kind, want.Name)
	id, err := v.api.create(ctx, want)
	v.current[name] = storedFile{ID: id, SecretSpec: want}
	return err
}

// adopt gives have the labels of want if both have the same content. Only the manager can tell, because it
// shows no secret; and a hash in a name or label would give a weak password away.
func (v *versions) adopt(ctx context.Context, have storedFile, want swarm.SecretSpec) (same bool, err error) {
	if driverName(have.Templating) != driverName(want.Templating) || len(want.Data) == 0 && want.Driver == nil {
		return false, nil // the manager compares neither
	}
	err = v.api.update(ctx, have, asVersion(want, have.Name))
	if err != nil && strings.Contains(err.Error(), "only updates to Labels are allowed") {
		return false, nil
	}
	return err == nil, err
}

func driverName(d *swarm.Driver) string {
	if d == nil {
		return ""
	}
	return d.Name
}

// asVersion returns spec under the name of one of its versions.
func asVersion(spec swarm.SecretSpec, name string) swarm.SecretSpec {
	if name != spec.Name {
		labels := map[string]string{labelVersionOf: spec.Name}
		maps.Copy(labels, spec.Labels)
		spec.Name, spec.Labels = name, labels
	}
	return spec
}

// nextName returns a free name with a higher number than all versions of name have.
func (v *versions) nextName(name string) string {
	last := 1
	for _, f := range v.all {
		if f.Labels[labelVersionOf] == name {
			number, _ := strconv.Atoi(f.Name[strings.LastIndex(f.Name, "v")+1:]) // 0: not named by us
			last = max(last, number)
		}
	}
	known := slices.AppendSeq(slices.Clone(v.all), maps.Values(v.current))
	for number := last + 1; ; number++ {
		suffix := fmt.Sprint("-v", number)
		next := name[:min(len(name), maxFileName-len(suffix))] + suffix
		if !slices.ContainsFunc(known, func(f storedFile) bool { return f.Name == next }) {
			return next
		}
	}
}

// earlier returns a stack's other versions of what was deployed.
func (v *versions) earlier(stack string) (list []storedFile) {
	for _, f := range v.all {
		current, deployed := v.current[f.Name]
		if !deployed {
			current, deployed = v.current[f.Labels[labelVersionOf]]
		}
		if deployed && f.ID != current.ID && f.Labels[convert.LabelNamespace] == stack {
			list = append(list, f)
		}
	}
	return list
}

func (v *versions) remove(ctx context.Context, list []storedFile, used map[string]bool) error {
	for _, f := range list {
		if used[f.ID] {
			continue
		}
		fmt.Fprintln(v.out, "Removing", v.kind, f.Name)
		if err := v.api.remove(ctx, f.ID); err != nil {
			return err
		}
	}
	return nil
}
