package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"runtime"
	"strings"

	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/internal/netutil/localsock"
	"github.com/ovnd/ovnd/internal/util/buildinfo"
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
	return paths.APIHost(), nil
}

// Docker returns a client for the Docker part of the node's API.
func (c *CLI) Docker() (*client.Client, error) {
	host, err := c.APIHost()
	if err != nil {
		return nil, err
	}
	return NewDockerClient(host)
}

// NewDockerClient returns a client for the Docker part of the API at host.
func NewDockerClient(host string) (*client.Client, error) {
	version, _, _ := buildinfo.Read()
	options := []client.Opt{client.WithHost(host)}
	dial, err := dialerOf(host)
	if err != nil {
		return nil, err
	}
	if dial != nil {
		// A transport of our own, which ignores the proxies of the environment.
		transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) }}
		options = []client.Opt{client.WithHost("tcp://ovnd"), client.WithHTTPClient(&http.Client{Transport: transport})}
	}
	api, err := client.New(append(options, client.WithUserAgent("ovnd/"+version))...)
	if err != nil {
		return nil, fmt.Errorf("--host: %w", err)
	}
	return api, nil
}

// A dialer opens a connection to a node's API.
type dialer = func(context.Context) (net.Conn, error)

// dialerOf returns nil for a host that Docker's client can reach by itself.
func dialerOf(host string) (dialer, error) {
	if socket, ok := strings.CutPrefix(host, "unix://"); ok && runtime.GOOS == "windows" {
		return func(ctx context.Context) (net.Conn, error) {
			conn, err := localsock.Dial(ctx, socket)
			if err != nil {
				err = errors.Join(ovnd.ErrNoNode, err)
			}
			return conn, err
		}, nil
	}
	if IsSSH(host) {
		return sshDialer(host)
	}
	return nil, nil
}

// API returns a client for ovnd's own part of the node's API.
func (c *CLI) API() (*ovnd.Client, error) {
	host, err := c.APIHost()
	if err != nil {
		return nil, err
	}
	return NewClient(host)
}

// NewClient returns a client for ovnd's own part of the API at host.
func NewClient(host string) (*ovnd.Client, error) {
	if !IsSSH(host) {
		return ovnd.New(host)
	}
	dial, err := sshDialer(host)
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
