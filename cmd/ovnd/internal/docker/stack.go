package docker

import (
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/docker/cli/cli/command"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stack"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
)

const defaultDeployTimeout = 10 * time.Minute

const deployHelp = `Deploy a new stack or update an existing stack.

Services start in the order of their depends_on, so the command waits for each
dependency. With --detach=false it waits for all services, and fails if a
service fails. An invalid file changes nothing.`

// adoptStack gives `stack` ovnd's own bodies, and adds `stack logs`.
func (d *dockerCLI) adoptStack(group *cobra.Command) {
	d.adoptStackFiles(group)
	d.waiter.AdoptStack(group)
	group.AddCommand(d.newStackLogsCommand(cli.Find(group, "deploy").ValidArgsFunction))
}

// AdoptStackFiles makes `stack` under the name docker read files as ovnd does. Docker's loader drops settings that
// close a service, such as the address of a port. engine provides the client and the user's logins.
func AdoptStackFiles(group *cobra.Command, c *cli.CLI, engine command.Cli) {
	d := newDockerCLI(c)
	d.adoptStackFiles(group)
	before(cli.Find(group, "deploy"), func(cmd *cobra.Command, args []string) error {
		d.client = &apiClient{APIClient: engine.Client(), cli: c, cmd: cmd}
		return d.loadCredentials(cmd, args)
	})
}

// adoptStackFiles gives `stack deploy` and `stack config` ovnd's own bodies, behind Docker's flags.
func (d *dockerCLI) adoptStackFiles(group *cobra.Command) {
	deploy, config := cli.Find(group, "deploy"), cli.Find(group, "config")
	for _, cmd := range []*cobra.Command{deploy, config} {
		cmd.Flags().StringSlice("profile", nil, "Include the services of a profile; repeat for more (env COMPOSE_PROFILES)")
		cmd.Flags().StringArray("env-file", nil, "Read variables for the stack files from a file such as .env; repeat for more")
	}
	deploy.Flags().Duration("timeout", defaultDeployTimeout, "Time after which to stop waiting for services; 0 for no limit")
	deploy.Long, deploy.RunE = deployHelp, d.deployStack
	config.RunE = d.printStackFile
}

// loadProject reads the files of a command. Its flags exist, so reading them cannot fail.
func (d *dockerCLI) loadProject(cmd *cobra.Command) (*stackfile.Project, error) {
	o := stackfile.Options{Stdin: d.in, Dialect: stackfile.Swarm, AsDocker: d.c.AsDocker, Warn: d.c.Warn}
	o.Files, _ = cmd.Flags().GetStringSlice("compose-file")
	o.EnvFiles, _ = cmd.Flags().GetStringArray("env-file")
	o.Profiles, _ = cmd.Flags().GetStringSlice("profile")
	o.SkipInterpolation, _ = cmd.Flags().GetBool("skip-interpolation") // only `stack config` has it
	return stackfile.Load(o)
}

func (d *dockerCLI) printStackFile(cmd *cobra.Command, _ []string) error {
	project, err := d.loadProject(cmd)
	if err != nil {
		return err
	}
	text, err := project.YAML()
	if err == nil {
		_, err = d.out.Write(text)
	}
	return err
}

func (d *dockerCLI) deployStack(cmd *cobra.Command, args []string) error {
	o, err := d.deployOptions(cmd)
	if err != nil {
		return err
	}
	project, err := d.loadProject(cmd)
	if err != nil {
		return err
	}
	converted, err := project.Stack(args[0])
	if err != nil {
		return err
	}
	return stack.Deploy(cmd.Context(), converted, o)
}

func (d *dockerCLI) deployOptions(cmd *cobra.Command) (stack.Options, error) {
	flags := cmd.Flags()
	isSet := func(name string) bool {
		value, _ := flags.GetBool(name) // the flag exists, as those below
		return value
	}
	o := stack.Options{
		CLI: d.c, Docker: d.client.APIClient, Out: d.out, Progress: d.out,
		Prune: isSet("prune"), Wait: !isSet("detach"), Monitor: rollout.DefaultMonitor,
	}
	o.Timeout, _ = flags.GetDuration("timeout")
	o.ExcuseDrains = !flags.Changed("timeout") // thirty replicas with a delay of 20 s would use up the default
	o.ResolveImage, _ = flags.GetString("resolve-image")
	if isSet("quiet") {
		o.Progress = io.Discard
	}
	if isSet("with-registry-auth") {
		o.RegistryAuth = func(image string) (string, error) { return command.RetrieveAuthTokenFromImage(&d.config, image) }
	} else {
		o.Pull = d.client.pullAsCaller
	}
	switch {
	case o.Timeout < 0:
		return o, fmt.Errorf("--timeout %v: want a time such as 2m, or 0 for no limit", o.Timeout)
	case !slices.Contains([]string{stack.ResolveAlways, stack.ResolveChanged, stack.ResolveNever}, o.ResolveImage):
		return o, fmt.Errorf("--resolve-image %s: want always, changed or never", o.ResolveImage)
	}
	return o, nil
}

func (d *dockerCLI) newStackLogsCommand(complete cobra.CompletionFunc) *cobra.Command {
	var o stack.LogOptions
	cmd := &cobra.Command{
		Use:   "logs [OPTIONS] STACK [SERVICE...]",
		Short: "Fetch the logs of a stack's services",
		Example: `  ovnd stack logs shop
  ovnd stack logs --follow --tail 20 shop web db`,
		Args:    cli.SomeArgs,
		PreRunE: d.connect,
		RunE: func(cmd *cobra.Command, args []string) error {
			return stack.Logs(cmd.Context(), d.client.APIClient, d.out, args[0], args[1:], o)
		},
		ValidArgsFunction: complete,
	}
	flags := cmd.Flags()
	flags.BoolVarP(&o.Follow, "follow", "f", false, "Follow log output")
	flags.StringVar(&o.Since, "since", "", `Show logs since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for 42 minutes)`)
	flags.StringVarP(&o.Tail, "tail", "n", "all", "Number of lines to show from the end of each task's log")
	flags.BoolVarP(&o.Timestamps, "timestamps", "t", false, "Show timestamps")
	return cmd
}
