package stackfile

import (
	"cmp"
	"fmt"
	"os"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/moby/moby/api/types/swarm"
)

// addFiles adds the secrets and configs. Compose reads only those that a service uses.
func (c *converter) addFiles() (err error) {
	for _, key := range sortedKeys(c.typed.Secrets) {
		if c.usedSecrets[key] || !c.isCompose {
			if c.stack.Secrets, err = c.appendFile(c.stack.Secrets, key, types.FileObjectConfig(c.typed.Secrets[key])); err != nil {
				return fmt.Errorf("secret %s: %w", key, err)
			}
		}
	}
	for _, key := range sortedKeys(c.typed.Configs) {
		if c.usedConfigs[key] || !c.isCompose {
			if c.stack.Configs, err = c.appendFile(c.stack.Configs, key, types.FileObjectConfig(c.typed.Configs[key])); err != nil {
				return fmt.Errorf("config %s: %w", key, err)
			}
		}
	}
	return nil
}

// appendFile appends the spec of a secret or config, unless that is external.
func (c *converter) appendFile(list []swarm.SecretSpec, key string, f types.FileObjectConfig) (_ []swarm.SecretSpec, err error) {
	spec := swarm.SecretSpec{Name: c.scoped(key, f.Name, f.External), Labels: c.labels(f.Labels)}
	if f.TemplateDriver != "" {
		spec.Templating = &swarm.Driver{Name: f.TemplateDriver}
	}
	switch {
	case bool(f.External):
		return list, nil
	case f.Driver != "":
		spec.Driver = &swarm.Driver{Name: f.Driver, Options: f.DriverOpts}
	case f.File != "":
		spec.Data, err = c.quotas.readFile(f.File)
	case f.Environment != "" && f.Content == "":
		err = fmt.Errorf("variable %s is not set, or empty", f.Environment)
	default:
		spec.Data = []byte(f.Content)
	}
	return append(list, spec), err
}

// addFileReferences adds a service's secrets and configs to its spec.
func (c *converter) addFileReferences(spec *swarm.ContainerSpec, s *types.ServiceConfig) error {
	for _, ref := range s.Secrets {
		defined, ok := c.typed.Secrets[ref.Source]
		if !ok {
			return undefined("secret", ref.Source, c.typed.Secrets)
		}
		c.usedSecrets[ref.Source] = true
		target := fileTarget(types.FileReferenceConfig(ref))
		spec.Secrets = append(spec.Secrets, &swarm.SecretReference{SecretName: c.scoped(ref.Source, defined.Name, defined.External), File: &target})
	}
	for _, ref := range s.Configs {
		defined, ok := c.typed.Configs[ref.Source]
		if !ok {
			return undefined("config", ref.Source, c.typed.Configs)
		}
		c.usedConfigs[ref.Source] = true
		target := swarm.ConfigReferenceFileTarget(fileTarget(types.FileReferenceConfig(ref)))
		spec.Configs = append(spec.Configs, &swarm.ConfigReference{ConfigName: c.scoped(ref.Source, defined.Name, defined.External), File: &target})
	}
	slices.SortStableFunc(spec.Secrets, func(a, b *swarm.SecretReference) int { return cmp.Compare(a.SecretName, b.SecretName) })
	slices.SortStableFunc(spec.Configs, func(a, b *swarm.ConfigReference) int { return cmp.Compare(a.ConfigName, b.ConfigName) })
	return nil
}

func fileTarget(ref types.FileReferenceConfig) swarm.SecretReferenceFileTarget {
	target := swarm.SecretReferenceFileTarget{Name: cmp.Or(ref.Target, ref.Source), UID: cmp.Or(ref.UID, "0"), GID: cmp.Or(ref.GID, "0"), Mode: 0o444}
	if ref.Mode != nil {
		target.Mode = os.FileMode(*ref.Mode)
	}
	return target
}
