package builds

import (
	"context"
	"io"
	"maps"
	"strings"

	"github.com/docker/cli/cli/config"
	"github.com/docker/cli/cli/config/configfile"
	"github.com/moby/buildkit/session/auth"
	"google.golang.org/grpc"
)

// A callerConfig is Docker's configuration file of the user who builds. The node may have another one.
type callerConfig struct {
	auth.UnimplementedAuthServer
	file *configfile.ConfigFile
}

func loadConfig(warnings io.Writer) *callerConfig {
	return &callerConfig{file: config.LoadDefaultConfigFile(warnings)}
}

// addProxies adds the file's proxies for an engine to the frontend's options, unless build arguments set them.
func (c *callerConfig) addProxies(options map[string]string, host string) {
	given := maps.Clone(options)
	for name, value := range c.file.ParseProxyConfig(host, nil) {
		_, lower := given["build-arg:"+strings.ToLower(name)]
		_, upper := given["build-arg:"+strings.ToUpper(name)]
		if !lower && !upper {
			options["build-arg:"+name] = *value
		}
	}
}

// Register implements [session.Attachable].
func (c *callerConfig) Register(server *grpc.Server) { auth.RegisterAuthServer(server, c) }

// Credentials gives the node the login for the registry of a base image.
func (c *callerConfig) Credentials(_ context.Context, req *auth.CredentialsRequest) (*auth.CredentialsResponse, error) {
	login, err := c.file.GetAuthConfig(req.Host)
	if login.IdentityToken != "" {
		return &auth.CredentialsResponse{Secret: login.IdentityToken}, err
	}
	return &auth.CredentialsResponse{Username: login.Username, Secret: login.Password}, err
}
