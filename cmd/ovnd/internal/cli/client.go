package cli

import (
	"cmp"
	"context"
	"os"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
)

// HostGiven reports whether the user named the address of the API.
func (c *CLI) HostGiven() bool { return c.Host != "" || os.Getenv("OVND_HOST") != "" }

// APIHost returns the address of the node's API. It ignores DOCKER_HOST, which names a
// Docker engine: a command for one must not reach the other.
func (c *CLI) APIHost() (string, error) {
	c.asks.Store(true)
	if host := cmp.Or(c.Host, os.Getenv("OVND_HOST")); host != "" {
		return host, nil
	}
	paths, err := c.Paths()
	if err != nil {
		return "", err
	}
	if _, running := paths.Running(); !running && c.StateDirOrEnv() == "" {
		if job, ok := findJob(); ok {
			TouchJobDir(job.StateDir)
			return job.APIHost(), nil
		}
	}
	return paths.APIHost(), nil
}

// API returns a client for ovnd's own part of the node's API.
func (c *CLI) API() (*ovnd.Client, error) {
	host, err := c.APIHost()
	if err != nil {
		return nil, err
	}
	api, err := NewClient(host)
	if err != nil {
		return nil, err
	}
	api.WrapDialer(c.RefuseOldNode)
	return api, nil
}

// NewClient returns a client for ovnd's own part of the API at host. Unlike [CLI.API] it accepts a node of any release.
func NewClient(host string) (*ovnd.Client, error) {
	if !IsSSH(host) {
		return ovnd.New(host)
	}
	dial, err := SSHDialer(host)
	if err != nil {
		return nil, err
	}
	return ovnd.NewWithDialer(dial), nil
}

// WithAPI returns the body of a command that makes ovnd's own API calls.
func (c *CLI) WithAPI(run func(ctx context.Context, api *ovnd.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		api, err := c.API()
		if err != nil {
			return err
		}
		defer api.Close()
		return run(cmd.Context(), api, args)
	}
}
