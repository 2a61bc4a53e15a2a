package compose

import (
	"fmt"
	"os"
	"slices"

	"github.com/docker/cli/cli/command"
	"github.com/docker/cli/cli/config"
	"github.com/docker/cli/cli/version"
	"github.com/docker/compose/v5/cmd/compatibility"
	"github.com/moby/moby/client"
	"github.com/sirupsen/logrus"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/builds"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/docker"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// ConvertArgs converts the arguments of docker-compose to those of docker.
func ConvertArgs(args []string) []string { return compatibility.Convert(args) }

// dockerFlags are the global flags of docker, except --host.
type dockerFlags struct {
	config, context, logLevel string
	debug                     bool
}

// NewDockerCommand returns the root command of this program under the name docker.
func NewDockerCommand(c *cli.CLI) *cobra.Command {
	c.AsDocker = true
	s := newDockerCLI(c)
	root := cli.NewGroup(DockerName+" [OPTIONS] COMMAND", "Docker's commands, as ovnd has them built in", s.newCompose())
	root.TraverseChildren = true
	for _, cmd := range docker.All(s) {
		if !slices.Contains([]string{"bake", "build"}, cmd.Name()) {
			root.AddCommand(cmd)
		}
	}
	for _, name := range []string{"image", "builder"} {
		group := cli.Find(root, name)
		group.RemoveCommand(cli.Find(group, "build"))
	}
	docker.AddBuild(root, func() *cobra.Command { return builds.NewBuildCommand(c) })
	root.AddCommand(builds.NewBakeCommand(c))
	root.AddCommand(
		refusedCommand("manifest", useDockerCLI),
		refusedCommand("plugin", "a node runs no plugins, so use the volume driver local, and the network drivers bridge and overlay"),
	)
	addBuildx(c, cli.Find(root, "builder"))
	limitContexts(cli.Find(root, "context"))
	cli.Find(root, "stack").SetHelpFunc(nil) // Docker's needs Docker's root command
	s.waiter.Adopt(cli.Find(root, "service"))
	s.waiter.AdoptStack(cli.Find(root, "stack"))
	docker.AdoptStackFiles(cli.Find(root, "stack"), c, s)

	var f dockerFlags
	f.add(root, c)
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		if err := f.apply(c); err != nil {
			return err
		}
		if cmd.Name() != cobra.ShellCompRequestCmd {
			s.begin(cmd.Context())
		}
		return nil
	}
	own, _, _ := buildinfo.Read()
	version.Version, version.GitCommit, version.PlatformName = moduleVersion(cliModule), "ovnd-"+own, "ovnd"
	root.Version = version.Version + ", build " + version.GitCommit
	root.SetVersionTemplate("Docker version {{.Version}}\n")
	cli.SetUsage(root)
	return root
}

const useDockerCLI = "use Docker's own CLI, which needs no engine for this command"

// refusedCommand returns a command of Docker that ovnd lacks. It says what to do instead.
func refusedCommand(name, instead string) *cobra.Command {
	cmd := &cobra.Command{Use: name}
	refuse(cmd, fmt.Errorf("this docker is ovnd, which lacks the command %s: %s", name, instead))
	return cmd
}

func (f *dockerFlags) add(root *cobra.Command, c *cli.CLI) {
	flags := root.Flags()
	flags.StringVarP(&c.Host, "host", "H", "", "Node to talk to (env DOCKER_HOST, then OVND_HOST)")
	flags.StringVar(&f.config, "config", "", "Directory of Docker's configuration file (env DOCKER_CONFIG)")
	flags.StringVarP(&f.context, "context", "c", os.Getenv(command.EnvOverrideContext), `Only "default"`)
	flags.StringVarP(&f.logLevel, "log-level", "l", "info", "Log messages of this level and above")
	flags.BoolVarP(&f.debug, "debug", "D", false, "The same as --log-level debug")
	c.Host = os.Getenv(client.EnvOverrideHost)
}

// apply refuses the settings with which Docker's CLI would choose another engine, or protect the connection.
func (f *dockerFlags) apply(c *cli.CLI) error {
	if f.context != "" && f.context != command.DefaultContextName {
		return fmt.Errorf("context %q: this docker is ovnd, which has no other contexts: set DOCKER_HOST instead of --context and DOCKER_CONTEXT", f.context)
	}
	for _, name := range []string{"DOCKER_TLS", client.EnvTLSVerify} {
		if os.Getenv(name) != "" && c.Host != "" {
			return fmt.Errorf("%s is set, but this docker is ovnd, which does not use TLS for the API: unset it and DOCKER_HOST, or use ssh://", name)
		}
	}
	if f.config != "" {
		config.SetDir(f.config)
	}
	level, err := logrus.ParseLevel(f.logLevel)
	if err != nil {
		return fmt.Errorf(`--log-level: %q is not "debug", "info", "warn", "error" or "fatal"`, f.logLevel)
	}
	if f.debug {
		level = logrus.DebugLevel
	}
	logrus.SetLevel(level)
	return nil
}
