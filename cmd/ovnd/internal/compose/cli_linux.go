package compose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"

	"github.com/docker/cli/cli/command"
	dockercontext "github.com/docker/cli/cli/context/docker"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/docker"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/lifecycle"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// The names under which this program takes the commands of Docker's programs.
const (
	DockerName  = "docker"
	ComposeName = "docker-compose"
	BuildxName  = "docker-buildx"
)

// A dockerCLI is Docker's command.Cli with a node in place of contexts. It is never initialized, which would set up
// telemetry.
type dockerCLI struct {
	*command.DockerCli
	c      *cli.CLI
	waiter *docker.Waiter

	// start is the context of the running command. It is nil during shell completion, which starts no node.
	start  context.Context
	client func() client.APIClient
	// offerBuildx makes this program the first plugin of that name.
	offerBuildx func() error
}

func newDockerCLI(c *cli.CLI) *dockerCLI {
	in, ok := c.In.(io.ReadCloser)
	if !ok {
		in = io.NopCloser(c.In)
	}
	// Their output has that of containers, and progress on a terminal.
	own, _ := command.NewDockerCli( // these options do not fail
		command.WithInputStream(in), command.WithOutputStream(cli.Underlying(c.Out)), command.WithErrorStream(cli.Underlying(c.Err)),
	)
	s := &dockerCLI{DockerCli: own, c: c, waiter: docker.NewWaiter(c)}
	s.client = sync.OnceValue(func() client.APIClient {
		api, err := s.connect()
		if err != nil { // command.Cli cannot return it
			fmt.Fprintln(c.Err, c.Explain(err))
			os.Exit(cli.ExitFailed)
		}
		return newCompatClient(c, s.waiter.Client(api))
	})
	s.offerBuildx = sync.OnceValue(s.linkBuildx)
	return s
}

// begin prepares a command that may need a node.
func (s *dockerCLI) begin(ctx context.Context) {
	s.start = ctx
	s.ConfigFile() // it is loaded without a lock
}

func (s *dockerCLI) connect() (*client.Client, error) {
	if s.start != nil {
		return lifecycle.Client(s.start, s.c)
	}
	return dockerapi.Client(s.c)
}

// Client starts the node at its first call, so commands such as `compose config` start none.
func (s *dockerCLI) Client() client.APIClient       { return s.client() }
func (s *dockerCLI) CurrentVersion() string         { return s.Client().ClientVersion() }
func (s *dockerCLI) CurrentContext() string         { return command.DefaultContextName }
func (s *dockerCLI) ServerInfo() command.ServerInfo { return command.ServerInfo{OSType: "linux"} }

// DockerEndpoint returns the address that Compose passes to its plugins.
func (s *dockerCLI) DockerEndpoint() (endpoint dockercontext.Endpoint) {
	s.Client()
	endpoint.Host, _ = s.c.APIHost() // the client was made from it
	return endpoint
}

// BuildKitEnabled is called just before Compose looks for buildx. With DOCKER_BUILDKIT=0 Compose uses the classic
// protocol instead, and builds in the order of depends_on.
func (s *dockerCLI) BuildKitEnabled() (bool, error) {
	if enabled, err := strconv.ParseBool(os.Getenv("DOCKER_BUILDKIT")); err == nil && !enabled {
		return false, nil
	}
	return true, s.offerBuildx()
}

func (s *dockerCLI) linkBuildx() error {
	paths, err := s.c.Paths()
	if err != nil {
		return err
	}
	dir := statedir.CLIPlugins.In(paths.StateDir)
	if err = os.MkdirAll(dir, 0o700); err == nil {
		// A child has its parent's program until it calls exec. So the link is right for each version of ovnd.
		err = os.Symlink(statedir.ProgramLink, filepath.Join(dir, BuildxName))
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("builds need a symbolic link in the state directory: %w: set OVND_STATE_DIR to another directory", err)
	}
	config := s.ConfigFile()
	config.CLIPluginsExtraDirs = append([]string{dir}, config.CLIPluginsExtraDirs...)
	return nil
}

// moduleVersion returns the version of a linked module, such as "5.6.0".
func moduleVersion(path string) (version string) {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, m := range info.Deps {
			if m.Path == path {
				version, _, _ = strings.Cut(strings.TrimPrefix(m.Version, "v"), "+")
			}
		}
	}
	return cmp.Or(version, "unknown")
}
