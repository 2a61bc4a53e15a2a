package images

import (
	"strings"

	"github.com/docker/cli/cli/config/configfile"
	"github.com/google/go-containerregistry/pkg/authn"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/image"
)

// loginFor returns the credentials for a service's image: those that the client has sent, or else those in the node's
// DOCKER_AUTH_CONFIG. With nil the store reads Docker's configuration file, but the variable only if that file exists.
func loginFor(ref, encodedAuth string) (*authn.AuthConfig, error) {
	if auth, err := api.RegistryAuth(encodedAuth); auth != nil || err != nil {
		return auth, err
	}
	name, _ := image.ParseName(ref) // the pull reports an error
	registry, _, _ := strings.Cut(name.Repository, "/")
	login, err := configfile.New("").GetAuthConfig(registry)
	if login.Username == "" {
		return nil, err
	}
	return &authn.AuthConfig{Username: login.Username, Password: login.Password}, nil
}
