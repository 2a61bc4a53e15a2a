package cluster

import (
	"context"
	"strings"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc/status"
)

// objectAPI manages the swarm's secrets and configs.
type objectAPI struct{ *localNode }

// GetSecrets lists secrets, without their data.
func (a *objectAPI) GetSecrets(opts swarmbackend.SecretListOptions) ([]swarm.Secret, error) {
	if err := opts.Filters.Validate(map[string]bool{"names": true, "name": true, "id": true, "label": true}); err != nil {
		return nil, err
	}
	return getAll(a.localNode, secretKind, objectFilter(opts.Filters.Get), convert.SecretFromGRPC)
}

// CreateSecret stores a secret and returns its ID.
func (a *objectAPI) CreateSecret(spec swarm.SecretSpec) (string, error) {
	s := convert.SecretSpecToGRPC(spec)
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (string, error) {
		resp, err := ctl.CreateSecret(ctx, &swarmapi.CreateSecretRequest{Spec: &s})
		if err != nil {
			return "", err
		}
		return resp.Secret.ID, nil
	})
}

// RemoveSecret removes the secret with this ID, name or unique ID prefix.
func (a *objectAPI) RemoveSecret(input string) error {
	return secretKind.change(a.localNode, input, func(ctx context.Context, ctl swarmapi.ControlClient, found *swarmapi.Secret) (any, error) {
		return ctl.RemoveSecret(ctx, &swarmapi.RemoveSecretRequest{SecretID: found.ID})
	})
}

// GetSecret returns a secret, without its data.
func (a *objectAPI) GetSecret(input string) (swarm.Secret, error) {
	return getOne(a.localNode, secretKind, input, convert.SecretFromGRPC)
}

// UpdateSecret changes a secret's labels; its data cannot change.
func (a *objectAPI) UpdateSecret(input string, version uint64, spec swarm.SecretSpec) error {
	s := convert.SecretSpecToGRPC(spec)
	err := secretKind.change(a.localNode, input, func(ctx context.Context, ctl swarmapi.ControlClient, found *swarmapi.Secret) (any, error) {
		return ctl.UpdateSecret(ctx, &swarmapi.UpdateSecretRequest{SecretID: found.ID, SecretVersion: &swarmapi.Version{Index: version}, Spec: &s})
	})
	return explainFixed("secret", err)
}

// GetConfigs lists configs.
func (a *objectAPI) GetConfigs(opts swarmbackend.ConfigListOptions) ([]swarm.Config, error) {
	if err := opts.Filters.Validate(map[string]bool{"name": true, "id": true, "label": true}); err != nil {
		return nil, err
	}
	return getAll(a.localNode, configKind, objectFilter(opts.Filters.Get), convert.ConfigFromGRPC)
}

// CreateConfig stores a config and returns its ID.
func (a *objectAPI) CreateConfig(spec swarm.ConfigSpec) (string, error) {
	s := convert.ConfigSpecToGRPC(spec)
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (string, error) {
		resp, err := ctl.CreateConfig(ctx, &swarmapi.CreateConfigRequest{Spec: &s})
		if err != nil {
			return "", err
		}
		return resp.Config.ID, nil
	})
}

// RemoveConfig removes the config with this ID, name or unique ID prefix.
func (a *objectAPI) RemoveConfig(input string) error {
	return configKind.change(a.localNode, input, func(ctx context.Context, ctl swarmapi.ControlClient, found *swarmapi.Config) (any, error) {
		return ctl.RemoveConfig(ctx, &swarmapi.RemoveConfigRequest{ConfigID: found.ID})
	})
}

// GetConfig returns a config.
func (a *objectAPI) GetConfig(input string) (swarm.Config, error) {
	return getOne(a.localNode, configKind, input, convert.ConfigFromGRPC)
}

// UpdateConfig changes a config's labels; its data cannot change.
func (a *objectAPI) UpdateConfig(input string, version uint64, spec swarm.ConfigSpec) error {
	s := convert.ConfigSpecToGRPC(spec)
	err := configKind.change(a.localNode, input, func(ctx context.Context, ctl swarmapi.ControlClient, found *swarmapi.Config) (any, error) {
		return ctl.UpdateConfig(ctx, &swarmapi.UpdateConfigRequest{ConfigID: found.ID, ConfigVersion: &swarmapi.Version{Index: version}, Spec: &s})
	})
	return explainFixed("config", err)
}

// objectFilter converts the filters of a request, whose values get returns by name.
func objectFilter(get func(string) []string) filter {
	return filter{Names: get("names"), NamePrefixes: get("name"), IDPrefixes: get("id"), Labels: labelFilters(get("label"))}
}

// explainFixed adds a remedy to SwarmKit's refusal to change the data of a secret or config.
func explainFixed(kind string, err error) error {
	if message := status.Convert(err).Message(); strings.HasSuffix(message, "only updates to Labels are allowed") {
		return invalid("%s: for other data create a %s with another name, and let the service use that", message, kind)
	}
	return err
}
