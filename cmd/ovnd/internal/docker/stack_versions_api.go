package docker

import (
	"context"
	"slices"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
)

// A storedFile is a config or a secret. A config's fields are a subset of a secret's.
type storedFile struct {
	ID      string
	Version swarm.Version
	swarm.SecretSpec
}

// A fileAPI has the calls for configs, or those for secrets.
type fileAPI interface {
	list(ctx context.Context) ([]storedFile, error)
	create(ctx context.Context, spec swarm.SecretSpec) (id string, err error)
	update(ctx context.Context, f storedFile, spec swarm.SecretSpec) error
	remove(ctx context.Context, id string) error
}

type configAPI struct{ client.ConfigAPIClient }

func fromConfig(c swarm.ConfigSpec) swarm.SecretSpec {
	return swarm.SecretSpec{Annotations: c.Annotations, Data: c.Data, Templating: c.Templating}
}

func toConfig(s swarm.SecretSpec) swarm.ConfigSpec {
	return swarm.ConfigSpec{Annotations: s.Annotations, Data: s.Data, Templating: s.Templating}
}

func (a configAPI) list(ctx context.Context) (files []storedFile, err error) {
	res, err := a.ConfigList(ctx, client.ConfigListOptions{})
	for _, c := range res.Items {
		files = append(files, storedFile{c.ID, c.Version, fromConfig(c.Spec)})
	}
	return files, err
}

func (a configAPI) create(ctx context.Context, spec swarm.SecretSpec) (string, error) {
	res, err := a.ConfigCreate(ctx, client.ConfigCreateOptions{Spec: toConfig(spec)})
	return res.ID, err
}

func (a configAPI) update(ctx context.Context, f storedFile, spec swarm.SecretSpec) error {
	_, err := a.ConfigUpdate(ctx, f.ID, client.ConfigUpdateOptions{Version: f.Version, Spec: toConfig(spec)})
	return err
}

func (a configAPI) remove(ctx context.Context, id string) error {
	_, err := a.ConfigRemove(ctx, id, client.ConfigRemoveOptions{})
	return err
}

type secretAPI struct{ client.SecretAPIClient }

func (a secretAPI) list(ctx context.Context) (files []storedFile, err error) {
	res, err := a.SecretList(ctx, client.SecretListOptions{})
	for _, s := range res.Items {
		files = append(files, storedFile{s.ID, s.Version, s.Spec})
	}
	return files, err
}

func (a secretAPI) create(ctx context.Context, spec swarm.SecretSpec) (string, error) {
	res, err := a.SecretCreate(ctx, client.SecretCreateOptions{Spec: spec})
	return res.ID, err
}

func (a secretAPI) update(ctx context.Context, f storedFile, spec swarm.SecretSpec) error {
	_, err := a.SecretUpdate(ctx, f.ID, client.SecretUpdateOptions{Version: f.Version, Spec: spec})
	return err
}

func (a secretAPI) remove(ctx context.Context, id string) error {
	_, err := a.SecretRemove(ctx, id, client.SecretRemoveOptions{})
	return err
}

// ConfigInspect implements client.ConfigAPIClient. It finds every name, so that the command calls ConfigUpdate.
func (*stackVersions) ConfigInspect(context.Context, string, client.ConfigInspectOptions) (client.ConfigInspectResult, error) {
	return client.ConfigInspectResult{}, nil
}

// SecretInspect is like ConfigInspect.
func (*stackVersions) SecretInspect(context.Context, string, client.SecretInspectOptions) (client.SecretInspectResult, error) {
	return client.SecretInspectResult{}, nil
}

// ConfigUpdate implements client.ConfigAPIClient.
func (s *stackVersions) ConfigUpdate(ctx context.Context, _ string, o client.ConfigUpdateOptions) (client.ConfigUpdateResult, error) {
	return client.ConfigUpdateResult{}, s.configs.deploy(ctx, fromConfig(o.Spec))
}

// SecretUpdate implements client.SecretAPIClient.
func (s *stackVersions) SecretUpdate(ctx context.Context, _ string, o client.SecretUpdateOptions) (client.SecretUpdateResult, error) {
	return client.SecretUpdateResult{}, s.secrets.deploy(ctx, o.Spec)
}

// ConfigList implements client.ConfigAPIClient. The names of the stack file lead to their current versions.
func (s *stackVersions) ConfigList(ctx context.Context, o client.ConfigListOptions) (client.ConfigListResult, error) {
	res, err := s.APIClient.ConfigList(ctx, o)
	res.Items = slices.DeleteFunc(res.Items, func(c swarm.Config) bool { return s.configs.current[c.Spec.Name].ID != "" })
	for name, v := range s.configs.current {
		res.Items = append(res.Items, swarm.Config{ID: v.ID, Spec: swarm.ConfigSpec{Annotations: swarm.Annotations{Name: name}}})
	}
	return res, err
}

// SecretList is like ConfigList.
func (s *stackVersions) SecretList(ctx context.Context, o client.SecretListOptions) (client.SecretListResult, error) {
	res, err := s.APIClient.SecretList(ctx, o)
	res.Items = slices.DeleteFunc(res.Items, func(c swarm.Secret) bool { return s.secrets.current[c.Spec.Name].ID != "" })
	for name, v := range s.secrets.current {
		res.Items = append(res.Items, swarm.Secret{ID: v.ID, Spec: swarm.SecretSpec{Annotations: swarm.Annotations{Name: name}}})
	}
	return res, err
}
