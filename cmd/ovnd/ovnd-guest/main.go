//go:build linux

// Command ovnd-guest is the small program for guests and sidecars. It has those commands of ovnd that need no node,
// with the same flags and state, and is installed as ovnd. It lies here because it shares ovnd's internal packages.
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/connect"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/entry"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
)

func main() {
	if os.Getpid() == 1 {
		os.Exit(entry.RunAsInit())
	}
	os.Exit(execute(context.Background(), entry.NewCLI(), os.Args[1:]))
}

// execute runs one command line and returns its exit code.
func execute(ctx context.Context, c *cli.CLI, args []string) int {
	c.Small = true
	return entry.Program{Root: newRootCommand}.Execute(ctx, c, args)
}

func newRootCommand(c *cli.CLI) *cobra.Command {
	root := entry.NewRoot(c, "A guest of overlay networks, or an application's sidecar.\n"+cli.FullProgram,
		startup.NewGuestUpCommand(c),
		startup.NewGuestDownCommand(c),
		startup.NewGuestDoctorCommand(c),
		connect.NewRunCommand(c, connect.RunWithProxy),
		cli.NewGroup("swarm", "End the guest's access", newLeaveCommand(c)),
		newVersionCommand(c),
	)
	root.Version += " (ovnd-guest)"
	root.Example = `  ovnd up --join OVNDINV-1-...  # join as a guest, with an invitation
  ovnd status                   # the services that you can reach
  ovnd forward db:5432          # a local port for one of them
  ovnd run -- curl http://web/  # a command that uses the proxy`
	startup.AddConfigInit(root, c)
	startup.AdoptLeave(root, c, startup.ForgetGuest)
	addRefusals(root)
	entry.FinishRoot(root, c)
	explainUnknown(root)
	return root
}

func newVersionCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Show the version of this program",
		Args:  cli.NoArgs,
		Run:   func(cmd *cobra.Command, _ []string) { fmt.Fprintln(c.Out, "ovnd version", cmd.Root().Version) },
	}
}
