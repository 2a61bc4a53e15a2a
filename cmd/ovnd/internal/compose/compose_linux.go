package compose

import (
	"fmt"
	"strings"

	dockercli "github.com/docker/cli/cli"
	commands "github.com/docker/compose/v5/cmd/compose"
	"github.com/docker/compose/v5/cmd/prompt"
	"github.com/docker/compose/v5/pkg/api"
	"github.com/docker/compose/v5/pkg/compose"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/docker"
)

const composeModule = "github.com/docker/compose/v5"

const composeHelp = `Run the containers of a Compose file. This is Docker Compose, with its commands,
options, variables and exit statuses.

If no node runs, Compose starts a node that listens on loopback alone. "ovnd down"
stops that node. Under "ovnd test", Compose uses the test's node.`

const composeExample = `  ovnd compose up -d --wait db && go test ./... && ovnd compose down
  ovnd compose run --build --rm tests
  ovnd test -- ovnd compose up --exit-code-from tests`

// refusedCommands are Compose's commands that cannot work on a node, with the reasons.
var refusedCommands = map[string]string{
	"bridge":  "its converters are for Docker Desktop's Kubernetes",
	"publish": `it pushes Compose files to a registry, and needs no node: use Docker's own Compose`,
}

// NewComposeCommand returns `compose`, for a parent command.
func NewComposeCommand(c *cli.CLI) *cobra.Command {
	cmd := newDockerCLI(c).newCompose()
	cli.EachCommand(cmd, docker.RenameHelp)
	cmd.Short, cmd.Long, cmd.Example = "Run the containers of a Compose file, as Docker Compose", composeHelp, composeExample
	return cmd
}

func (s *dockerCLI) newCompose() *cobra.Command {
	options := []compose.Option{compose.WithPrompt(prompt.NewPrompt(s.In(), s.Out()).Confirm)}
	root := commands.RootCommand(s, &commands.BackendOptions{Options: options})
	root.Use += " [OPTIONS]"
	root.Args, root.Annotations = cobra.ArbitraryArgs, map[string]string{cli.OwnRun: "true"}
	prepare := root.PersistentPreRunE
	root.PersistentPreRunE = func(cmd *cobra.Command, args []string) error {
		err := prepare(cmd, args) // it applies the flags of docker too
		s.begin(cmd.Context())
		api.ComposeVersion = moduleVersion(composeModule) // for its labels
		return err
	}
	root.RunE = func(cmd *cobra.Command, args []string) error {
		if version, _ := cmd.Flags().GetBool("version"); version {
			return printVersion(cmd, nil)
		}
		if err := cli.KnownSubcommand(cmd, args); err != nil {
			return err
		}
		return cmd.Help()
	}
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return dockercli.StatusError{StatusCode: cli.ExitFailed, Status: cmd.Root().FlagErrorFunc()(cmd, err).Error()}
	})
	cli.Find(root, "version").RunE = printVersion
	cli.EachCommand(root, func(cmd *cobra.Command) {
		if reason, refused := refusedCommands[cmd.Name()]; refused {
			refuse(cmd, fmt.Errorf(`ovnd has no "compose %s": %s`, cmd.Name(), reason))
		}
	})
	return root
}

// refuse hides a command, and makes it fail with err whatever its arguments are.
func refuse(cmd *cobra.Command, err error) {
	cmd.ResetCommands()
	cmd.ResetFlags()
	cmd.Hidden, cmd.DisableFlagParsing, cmd.Args = true, true, nil
	cmd.RunE = func(*cobra.Command, []string) error { return err }
}

// printVersion replaces Compose's command, whose version only a flag of the linker can set. Scripts compare it.
func printVersion(cmd *cobra.Command, _ []string) error {
	version := moduleVersion(composeModule)
	short, _ := cmd.Flags().GetBool("short")
	format, _ := cmd.Flags().GetString("format")
	switch {
	case short:
		fmt.Fprintln(cmd.OutOrStdout(), version)
	case strings.EqualFold(format, "json"):
		fmt.Fprintf(cmd.OutOrStdout(), "{\"version\":\"v%s\"}\n", version)
	default:
		fmt.Fprintln(cmd.OutOrStdout(), "Docker Compose version v"+version)
	}
	return nil
}
