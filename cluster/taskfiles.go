package cluster

import (
	"fmt"

	"github.com/moby/swarmkit/v2/agent/configs"
	"github.com/moby/swarmkit/v2/agent/exec"
	"github.com/moby/swarmkit/v2/agent/secrets"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/template"

	"github.com/ovnd/ovnd/cluster/spec"
)

// Secrets implements exec.SecretsProvider: the agent stores the secrets of this node's
// tasks there.
func (e *executor) Secrets() exec.SecretsManager { return e.c.secrets }

// Configs implements exec.ConfigsProvider.
func (e *executor) Configs() exec.ConfigsManager { return e.c.configs }

// taskDeps are the secrets and configs that one task may read.
type taskDeps struct {
	secrets exec.SecretGetter
	configs exec.ConfigGetter
}

// Secrets implements exec.DependencyGetter.
func (d taskDeps) Secrets() exec.SecretGetter { return d.secrets }

// Configs implements exec.DependencyGetter.
func (d taskDeps) Configs() exec.ConfigGetter { return d.configs }

// Volumes implements exec.DependencyGetter; package spec refuses cluster volumes.
func (d taskDeps) Volumes() exec.VolumeGetter { return nil }

// taskFiles returns a task's secrets and configs, with their templates expanded. It
// returns a temporary error if one has not arrived: after a restart of the node they
// come with the first message of a manager.
func (e *executor) taskFiles(t *swarmapi.Task) ([]TaskFile, error) {
	c := t.Spec.GetContainer()
	deps := taskDeps{secrets.Restrict(e.c.secrets, t), configs.Restrict(e.c.configs, t)}
	files := make([]TaskFile, 0, len(c.Secrets)+len(c.Configs))
	for _, ref := range c.Secrets {
		s, err := deps.secrets.Get(ref.SecretID)
		if err != nil {
			return nil, exec.MakeTemporary(err)
		}
		expanded, err := template.ExpandSecretSpec(s, e.c.nodeDescription(), t, deps)
		if err != nil {
			return nil, fmt.Errorf("secret %s: %w", ref.SecretName, err)
		}
		files = append(files, spec.FileFromAPI(spec.SecretsDir, ref.GetFile(), expanded.Data))
	}
	for _, ref := range c.Configs {
		config, err := deps.configs.Get(ref.ConfigID)
		if err != nil {
			return nil, exec.MakeTemporary(err)
		}
		expanded, _, err := template.ExpandConfigSpec(config, e.c.nodeDescription(), t, deps)
		if err != nil {
			return nil, fmt.Errorf("config %s: %w", ref.ConfigName, err)
		}
		files = append(files, spec.FileFromAPI("/", ref.GetFile(), expanded.Data))
	}
	return files, nil
}
