// Package dockerapi makes the calls of the Docker Engine API that several commands share. It is apart from package
// cli because Docker's client links eleven modules, which ovnd-guest does without.
package dockerapi

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"strings"

	"github.com/moby/moby/client"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// Client returns a client for the Docker part of the node's API.
func Client(c *cli.CLI) (*client.Client, error) {
	host, err := c.APIHost()
	if err != nil {
		return nil, err
	}
	return newClient(host, c.RefuseOldNode)
}

// NewClient returns a client for the Docker part of the API at host. Unlike [Client] it accepts a node of any release.
func NewClient(host string) (*client.Client, error) {
	return newClient(host, func(dial ovnd.Dialer) ovnd.Dialer { return dial })
}

func newClient(host string, check func(ovnd.Dialer) ovnd.Dialer) (*client.Client, error) {
	version, _, _ := buildinfo.Read()
	options := []client.Opt{client.WithHost(host)}
	dial, err := dialerOf(host)
	if err != nil {
		return nil, err
	}
	if dial != nil {
		dial = check(dial)
		// A transport of our own, which ignores the proxies of the environment.
		transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) }}
		if cli.IsSSH(host) || runtime.GOOS == "windows" {
			options = []client.Opt{client.WithHost("tcp://ovnd")}
		}
		options = append(options, client.WithHTTPClient(&http.Client{Transport: transport}))
	}
	api, err := client.New(append(options, client.WithUserAgent(buildinfo.UserAgentPrefix+version))...)
	if err != nil {
		return nil, fmt.Errorf("--host: %w", err)
	}
	return api, nil
}

// dialerOf returns nil for a host that Docker's client can reach by itself.
func dialerOf(host string) (ovnd.Dialer, error) {
	if socket, ok := strings.CutPrefix(host, "unix://"); ok {
		return func(ctx context.Context) (net.Conn, error) {
			conn, err := localsock.Dial(ctx, socket)
			if err != nil && runtime.GOOS == "windows" { // elsewhere Docker's client knows the errors of a socket
				err = errors.Join(ovnd.ErrNoNode, err)
			}
			return conn, err
		}, nil
	}
	if cli.IsSSH(host) {
		return cli.SSHDialer(host)
	}
	return nil, nil
}
