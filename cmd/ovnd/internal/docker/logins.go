package docker

import (
	"context"
	"fmt"
	"os"

	"github.com/distribution/reference"
	"github.com/docker/cli/cli/command"
	"github.com/docker/cli/cli/config"
	"github.com/moby/moby/api/pkg/authconfig"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/model"
)

// pullAsCaller pulls a service's image with the login of this command, if the node lacks that login. It returns the
// image with its digest, by which the other nodes fetch it from this one. Otherwise it returns the image unchanged.
//
// Unlike --with-registry-auth it stores no login in the service, where the commands of other CI jobs would use it.
func (s *apiClient) pullAsCaller(ctx context.Context, image string) string {
	named, err := reference.ParseNormalizedNamed(image)
	if err != nil || s.cli.Remote() || model.IsBuiltInImage(reference.FamiliarName(named)) || s.hasImage(ctx, image) {
		return image
	}
	login := callerLogin(image)
	// The node reads the same config.json and runs the same helpers, but a shared one has no job's variables.
	isInVariable := cli.IsJob() && os.Getenv("DOCKER_AUTH_CONFIG")+os.Getenv(config.EnvOverrideConfigDir) != ""
	if login == "" || !isInVariable && s.digestOf(ctx, image, "") != "" {
		return image
	}
	digest := s.digestOf(ctx, image, login)
	if digest == "" {
		return image // the manager says why
	}
	if _, hasDigest := named.(reference.Digested); !hasDigest {
		image = reference.FamiliarString(reference.TagNameOnly(named)) + "@" + digest
	}
	if !s.hasImage(ctx, image) {
		if err := s.pull(ctx, image, login); err != nil { // the image may be for the CPUs of other nodes
			s.cli.Warn([]string{fmt.Sprintf("cannot pull %s: %s. With --with-registry-auth each node pulls with your login", image, cli.WithoutDaemon(err))})
		}
	}
	return image
}

// callerLogin returns this command's encoded login for an image's registry, or "". It ignores errors, because the
// node reports them if it needs a login.
func callerLogin(image string) string {
	file, err := config.Load("")
	if err != nil {
		return ""
	}
	encoded, _ := command.RetrieveAuthTokenFromImage(file, image)
	if login, err := authconfig.Decode(encoded); err != nil || login.Username+login.IdentityToken+login.RegistryToken == "" {
		return ""
	}
	return encoded
}

func (s *apiClient) hasImage(ctx context.Context, image string) bool {
	_, err := s.ImageInspect(ctx, image)
	return err == nil
}

// digestOf returns the digest that the node finds for an image, or "". Without a login the node uses its own.
func (s *apiClient) digestOf(ctx context.Context, image, login string) string {
	found, _ := s.DistributionInspect(ctx, image, client.DistributionInspectOptions{EncodedRegistryAuth: login}) // then it has no digest
	return found.Descriptor.Digest.String()
}

func (s *apiClient) pull(ctx context.Context, image, login string) error {
	fmt.Fprintln(s.cli.Err, "Pulling", image, "with your login")
	progress, err := s.ImagePull(ctx, image, client.ImagePullOptions{RegistryAuth: login})
	if err != nil {
		return err
	}
	return progress.Wait(ctx)
}
