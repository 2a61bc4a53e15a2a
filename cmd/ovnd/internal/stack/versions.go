package stack

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
)

const (
	// labelVersionOf has the name in the stack file of a later version of a config or secret.
	labelVersionOf = "ovnd.version-of"
	// maxFileName is SwarmKit's limit for the names of configs and secrets.
	maxFileName = 64
	// maxSecretSize and maxConfigSize are SwarmKit's exclusive limits, in bytes.
	maxSecretSize = 500 << 10
	maxConfigSize = 1000 << 10
)

// fileName matches the names that SwarmKit accepts for configs and secrets.
var fileName = regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9_.-]*[a-zA-Z0-9])?$`)

// referToFiles makes a service's references lead to the current versions of its secrets and configs.
func (d *deployment) referToFiles(spec *swarm.ContainerSpec) (err error) {
	spec.Secrets, spec.Configs = slices.Clone(spec.Secrets), slices.Clone(spec.Configs)
	for i, ref := range spec.Secrets {
		f, missing := d.secrets.find(ref.SecretName)
		spec.Secrets[i], err = &swarm.SecretReference{File: ref.File, SecretID: f.ID, SecretName: f.Name}, errors.Join(err, missing)
	}
	for i, ref := range spec.Configs {
		f, missing := d.configs.find(ref.ConfigName)
		spec.Configs[i], err = &swarm.ConfigReference{File: ref.File, ConfigID: f.ID, ConfigName: f.Name}, errors.Join(err, missing)
	}
	return err
}

// removeUnused removes the stack's earlier versions that no service or task has, and no rollback needs.
func (d *deployment) removeUnused(ctx context.Context) error {
	earlierConfigs, earlierSecrets := d.configs.earlier(d.stack.Name), d.secrets.earlier(d.stack.Name)
	if len(earlierConfigs)+len(earlierSecrets) == 0 {
		return nil
	}
	used, err := d.usedIDs(ctx)
	if err != nil {
		return err
	}
	return errors.Join(d.configs.remove(ctx, earlierConfigs, used), d.secrets.remove(ctx, earlierSecrets, used))
}

func (d *deployment) usedIDs(ctx context.Context) (map[string]bool, error) {
	services, err := d.Docker.ServiceList(ctx, client.ServiceListOptions{})
	if err != nil {
		return nil, err
	}
	tasks, err := d.Docker.TaskList(ctx, client.TaskListOptions{Filters: make(client.Filters).Add("desired-state", "running", "ready")})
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

// versions are the configs or the secrets of a swarm, for one deployment. They cannot be changed, so each content
// has a version of its own: NAME, NAME-v2, NAME-v3.
type versions struct {
	kind    string
	maxSize int
	api     fileAPI
	out     io.Writer
	all     []storedFile          // before the deployment
	current map[string]storedFile // by the name in the stack file
}

// plan lists the swarm's files, and checks those of the stack. Until deploy these have made-up IDs.
func (v *versions) plan(ctx context.Context, wanted []swarm.SecretSpec) (err error) {
	if v.all, err = v.api.list(ctx); err != nil {
		return err
	}
	v.current = make(map[string]storedFile)
	for _, want := range wanted {
		fits := len(want.Data) > 0 && len(want.Data) < v.maxSize
		switch {
		case len(want.Name) > maxFileName, !fileName.MatchString(want.Name):
			return fmt.Errorf(`%s %q: a name has up to %d letters, digits and "_.-", with a letter or digit at both ends`, v.kind, want.Name, maxFileName)
		case !fits && want.Driver == nil:
			return fmt.Errorf("%s %s has %d bytes: want 1 to %d", v.kind, want.Name, len(want.Data), v.maxSize-1)
		}
		v.current[want.Name] = storedFile{ID: "planned-" + want.Name, SecretSpec: want}
	}
	return nil
}

// find returns the current version of one of the stack's files, or of an external file.
func (v *versions) find(name string) (storedFile, error) {
	if f, ok := v.current[name]; ok {
		return f, nil
	}
	return v.external(name)
}

// deployAll calls deploy for each of the stack's files.
func (v *versions) deployAll(ctx context.Context) error {
	for _, name := range slices.Sorted(maps.Keys(v.current)) {
		if err := v.deploy(ctx, v.current[name].SecretSpec); err != nil {
			return fmt.Errorf("%s %s: %w", v.kind, name, err)
		}
	}
	return nil
}

// isVersionOf reports whether f is the first or a later version of a name.
func (f storedFile) isVersionOf(name string) bool {
	return f.Name == name || f.Labels[labelVersionOf] == name
}

// deploy makes the version with the content of want the current one.
func (v *versions) deploy(ctx context.Context, want swarm.SecretSpec) error {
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
// shows no secret; and a hash in a name or label would give a weak password away. The update also marks have as
// the last deployed version, see versionsOf.
func (v *versions) adopt(ctx context.Context, have storedFile, want swarm.SecretSpec) (same bool, err error) {
	if driverName(have.Templating) != driverName(want.Templating) {
		return false, nil // the manager does not compare it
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
			last = max(last, f.number())
		}
	}
	known := slices.AppendSeq(slices.Clone(v.all), maps.Values(v.current))
	for number := last + 1; ; number++ {
		next := versionName(name, number)
		if !slices.ContainsFunc(known, func(f storedFile) bool { return f.Name == next }) {
			return next
		}
	}
}

// versionName returns the name of a later version.
func versionName(name string, number int) string {
	suffix := fmt.Sprint("-v", number)
	return name[:min(len(name), maxFileName-len(suffix))] + suffix
}

// number returns the number in the name of a later version, or 0 if the name has none.
func (f storedFile) number() int {
	number, _ := strconv.Atoi(f.Name[strings.LastIndex(f.Name, "v")+1:])
	return number
}

// earlier returns a stack's other versions of what was deployed.
func (v *versions) earlier(stack string) (list []storedFile) {
	for _, f := range v.all {
		current, deployed := v.current[f.Name]
		if !deployed {
			current, deployed = v.current[f.Labels[labelVersionOf]]
		}
		if deployed && f.ID != current.ID && f.stack() == stack {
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
