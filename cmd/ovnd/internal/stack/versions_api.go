package stack

import (
	"context"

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
