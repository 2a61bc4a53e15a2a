package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"regexp"
	"runtime"
	"strings"

	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/internal/buildinfo"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/netutil/localsock"
)

// paths returns the files of the node that the flags select.
func (c *cli) paths() (statedir.Paths, error) {
	dir := c.stateDirOrEnv()
	if dir == "" && guestOnly() {
		dir = statedir.Default() // the guest's daemon has its socket there, on Linux too
	}
	return statedir.Resolve(dir)
}

func (c *cli) stateDirOrEnv() string {
	return expandHome(cmp.Or(c.stateDir, os.Getenv("OVND_STATE_DIR")))
}

// hostGiven reports whether the user named the address of the API.
func (c *cli) hostGiven() bool { return c.host != "" || os.Getenv("OVND_HOST") != "" }

// apiHost returns the address of the node's API. It ignores DOCKER_HOST, which names a
// Docker engine: a command for one must not reach the other.
func (c *cli) apiHost() (string, error) {
	c.asks.Store(true)
	if host := cmp.Or(c.host, os.Getenv("OVND_HOST")); host != "" {
		return host, nil
	}
	paths, err := c.paths()
	if err != nil {
		return "", err
	}
	return paths.APIHost(), nil
}

// docker returns a client for the Docker part of the node's API.
func (c *cli) docker() (*client.Client, error) {
	host, err := c.apiHost()
	if err != nil {
		return nil, err
	}
	return newDockerClient(host)
}

func newDockerClient(host string) (*client.Client, error) {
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
	if isSSH(host) {
		return sshDialer(host)
	}
	return nil, nil
}

// ovnd returns a client for ovnd's own part of the node's API.
func (c *cli) ovnd() (*ovnd.Client, error) {
	host, err := c.apiHost()
	if err != nil {
		return nil, err
	}
	return newClient(host)
}

func newClient(host string) (*ovnd.Client, error) {
	if !isSSH(host) {
		return ovnd.New(host)
	}
	dial, err := sshDialer(host)
	if err != nil {
		return nil, err
	}
	return ovnd.NewWithDialer(dial), nil
}

// withAPI returns the body of a command that makes ovnd's own API calls.
func (c *cli) withAPI(run func(ctx context.Context, api *ovnd.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		api, err := c.ovnd()
		if err != nil {
			return err
		}
		defer api.Close()
		return run(cmd.Context(), api, args)
	}
}

// withoutDaemon returns the text of a node's error without Docker's introduction.
func withoutDaemon(err error) string {
	return strings.TrimPrefix(err.Error(), "Error response from daemon: ")
}

// grpcPrefix is what gRPC puts in front of SwarmKit's error messages.
var grpcPrefix = regexp.MustCompile(`rpc error: code = \w+ desc = `)

// explain returns the text that the user sees for err.
func (c *cli) explain(err error) string {
	if text, ok := c.explainSSH(err.Error()); ok {
		return text
	}
	// `service scale` passes on only the text of an error.
	const noNode = "failed to connect to the docker API at "
	if !client.IsErrConnectionFailed(err) && !errors.Is(err, ovnd.ErrNoNode) && !strings.Contains(err.Error(), noNode) {
		return inOwnName(grpcPrefix.ReplaceAllString(err.Error(), ""))
	}
	host, hostErr := c.apiHost()
	if hostErr != nil {
		return hostErr.Error()
	}
	switch {
	case isSSH(host):
		return fmt.Sprintf("Cannot connect to the ovnd node at %s: %v", host, err)
	case guestOnly():
		return fmt.Sprintf(`No guest is running here. Start one with "%s up", or manage a swarm with "ovnd -H ssh://user@server".`, c.program())
	}
	return fmt.Sprintf(`Cannot connect to the ovnd node at %s. Is it running? Start one with "%s up".`, host, c.program())
}

// quotedCommands replaces Docker's name in the command lines of a text.
var quotedCommands = strings.NewReplacer(`"docker `, `"ovnd `, "`docker ", "`ovnd ")

// inOwnName returns a text of the node with ovnd's name in the command lines: the node speaks
// to both programs.
func inOwnName(text string) string { return quotedCommands.Replace(text) }

// program returns the beginning of a command line for this node, quoted for a shell.
func (c *cli) program() string {
	if isSSH(c.host) {
		return "ovnd -H " + shellQuote(c.host)
	}
	if c.stateDir != "" {
		return "ovnd --state-dir " + shellQuote(expandHome(c.stateDir))
	}
	return "ovnd"
}

// guestOnlyEnv makes the program behave on Linux as on macOS and Windows. It is for tests.
const guestOnlyEnv = "OVND_GUEST_ONLY"

// guestOnly reports whether this program can start only guests, and no nodes.
func guestOnly() bool { return runtime.GOOS != "linux" || os.Getenv(guestOnlyEnv) != "" }
