package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/host/stoplimit"
)

// NewEnableCommand returns `enable`.
func NewEnableCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:     "enable",
		Aliases: []string{"service-install"},
		Short:   "Start the node at login with systemd",
		Long: `Write a systemd user unit for this program and enable it. The node starts now and
at each login, or at boot if this user may turn on lingering. It uses the options
of its last start and of the file that "ovnd config init" writes.`,
		Example: `  ovnd enable
  ovnd --state-dir ~/n2 enable    # a second unit, for another node`,
		Args:    cli.NoArgs,
		PreRunE: startup.NeedLocal(c),
		RunE:    func(cmd *cobra.Command, _ []string) error { return enable(cmd.Context(), c) },
	}
}

// NewDisableCommand returns `disable`.
func NewDisableCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:     "disable",
		Aliases: []string{"service-uninstall"},
		Short:   "Undo \"ovnd enable\"",
		Long: `Stop the node that systemd started, and remove its unit. The node stays a member
of the swarm: "ovnd up" starts it again.`,
		Args:    cli.NoArgs,
		PreRunE: startup.NeedLocal(c),
		RunE: func(cmd *cobra.Command, _ []string) error {
			u, err := unitOf(c)
			if err != nil {
				return err
			}
			switch found, err := u.Disable(cmd.Context()); {
			case err != nil:
				return err
			case found:
				fmt.Fprintf(c.Out, "Removed %s.\n", u.Path)
			default:
				fmt.Fprintf(c.Out, "There is no unit %s.\n", u.Path)
			}
			return nil
		},
	}
}

// unitOf returns the unit of the node that the flags name.
func unitOf(c *cli.CLI) (*background.Unit, error) {
	_, configHome := startup.ConfigDirs()
	if configHome == "" {
		return nil, errors.New("this user has no home directory for a systemd unit: set HOME")
	}
	stateDir, err := chosenStateDir(c)
	return background.NewUnit(configHome, stateDir), err
}

// chosenStateDir returns the absolute path of the state directory, or "" for the default node.
func chosenStateDir(c *cli.CLI) (string, error) {
	if c.StateDirOrEnv() == "" {
		return "", nil
	}
	paths, err := c.Paths()
	return paths.StateDir, err
}

// withoutSystemd returns how a node starts where systemd does not start it. cron has neither the
// shell's PATH nor its own variable for sockets, so clients of Docker have to ask for the socket.
func withoutSystemd(u *background.Unit, program string) string {
	line := cli.ShellQuote(program)
	if u.StateDir != "" {
		line += " --state-dir " + cli.ShellQuote(u.StateDir)
	}
	line += " up"
	return fmt.Sprintf(`Start the node instead
  at login, by this line in ~/.profile:           %s
  with the machine, by this line in "crontab -e": @reboot %s
Clients of Docker find a node that cron started with: export DOCKER_HOST=$(ovnd status -f 'unix://{{.Addresses.API}}')`, line, strings.ReplaceAll(line, "%", `\%`))
}

func enable(ctx context.Context, c *cli.CLI) error {
	u, err := unitOf(c)
	if err != nil {
		return err
	}
	program, err := installedProgram()
	if err != nil {
		return err
	}
	if err := background.CheckSystemd(ctx); err != nil {
		return fmt.Errorf("systemd does not manage this user's services: %w\n%s", err, withoutSystemd(u, program))
	}
	paths, err := c.Paths()
	if err != nil {
		return err
	}
	_, err = background.Status(ctx, paths)
	running := err == nil
	lingers, err := u.Enable(ctx, program, !running, "To see why, start the node by hand: "+c.Program()+" up")
	if err != nil {
		return err
	}
	if lingers {
		fmt.Fprintf(c.Out, "The node starts with the machine: %s\n", u.Path)
	} else {
		fmt.Fprintf(c.Out, "The node starts at login and ends at logout: %s\n", u.Path)
		fmt.Fprintln(c.Err, "To start it with the machine, an administrator has to run: loginctl enable-linger "+os.Getenv("USER"))
	}
	if warning, remedy := stoplimit.Check(ctx); warning != "" {
		c.Warn([]string{warning + ". To raise the limit:\n  " + remedy})
	}
	if running {
		fmt.Fprintf(c.Err, "The node is already running without systemd. To let systemd run it: %s down && systemctl --user start %s\n", c.Program(), u.Name)
	}
	return nil
}

// executable is replaced by tests.
var executable = os.Executable

// installedProgram returns the path of this program.
func installedProgram() (string, error) {
	program, err := executable()
	if err != nil {
		return "", err
	}
	if strings.Contains(program, "/go-build") {
		return "", errors.New("\"go run\" deletes this program when it ends: install it first, with \"go install ./cmd/ovnd\"")
	}
	return program, nil
}
