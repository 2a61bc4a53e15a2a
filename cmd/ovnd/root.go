package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/connect"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/docker"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/entry"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/guests"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/observe"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// systemCommands are those that differ between Linux and the systems where ovnd is only a guest.
type systemCommands struct {
	up, down, enable, disable, upgrade, uninstall, doctor, demo, compose, test, bench, attach, plugin *cobra.Command
	// newBuild returns the command build, which has several places.
	newBuild func() *cobra.Command
	// startNode runs before login, because a node knows which registries have no TLS. It may be nil.
	startNode    func(*cobra.Command, []string) error
	startRun     connect.Starter
	leaveStopped startup.LeaveFunc
	// example is that of the root command.
	example string
}

func newRootCommand(c *cli.CLI) *cobra.Command {
	system := newSystemCommands(c)
	root := entry.NewRoot(c, "Overlay networks in user space: a rootless Docker Swarm node",
		system.up,
		system.down,
		system.enable,
		system.disable,
		system.upgrade,
		system.uninstall,
		system.doctor,
		system.demo,
		system.compose,
		system.test,
		observe.NewFaultCommand(c),
		system.bench,
		connect.NewRunCommand(c, system.startRun),
		guests.NewInviteCommand(c),
		guests.NewGuestCommand(c),
		system.attach,
		system.plugin,
		observe.NewFlowsCommand(c),
		observe.NewCaptureCommand(c),
		observe.NewUICommand(c),
	)
	root.Example = system.example
	docker.AddCommands(root, c)
	docker.AddBuild(root, system.newBuild)
	cli.Find(root, "login").PersistentPreRunE = system.startNode
	startup.AddConfigInit(root, c)
	startup.AdoptLeave(root, c, system.leaveStopped)
	entry.FinishRoot(root, c)
	return root
}

// newGuestOnlyCommands returns the commands of macOS and Windows, where package daemon takes the
// place of a node.
func newGuestOnlyCommands(c *cli.CLI) systemCommands {
	const (
		atLogin = `to start the guest at login, add "ovnd up" to your login items or scheduled tasks`
		reach   = `"ovnd forward" and "ovnd proxy" connect local programs to the networks, and "ovnd expose" lets the networks reach a local program`
		onLinux = "run it on a server or in a virtual machine"
	)
	return systemCommands{
		up: startup.NewGuestUpCommand(c), down: startup.NewGuestDownCommand(c), doctor: startup.NewGuestDoctorCommand(c),
		enable: needsLinux("enable", atLogin), disable: needsLinux("disable", `"ovnd down" stops the guest`),
		upgrade:   needsLinux("upgrade", `run "ovnd down", replace the program, and run "ovnd up"`),
		uninstall: needsLinux("uninstall", `run "ovnd swarm leave" and "ovnd down", then delete `+statedir.Default()),
		demo:      needsLinux("demo", onLinux), test: needsLinux("test", onLinux), bench: needsLinux("bench", onLinux),
		compose:  needsLinux("compose", onLinux),
		newBuild: func() *cobra.Command { return needsLinux("build", onLinux) },
		attach:   needsLinux("attach", reach), plugin: needsLinux("plugin", reach),
		startRun: connect.RunWithProxy, leaveStopped: startup.ForgetGuest,
		example: `  ovnd up --join OVNDINV-1-...          # join as a guest, with an invitation
  ovnd status                           # the services that you can reach
  ovnd forward db:5432                  # a local port for one of them
  ovnd run -- curl http://web/          # a command that uses the proxy
  ovnd -H ssh://user@server service ls  # manage the swarm`,
	}
}

// needsLinux returns a hidden command that only says what works instead.
func needsLinux(name, instead string) *cobra.Command {
	return &cobra.Command{
		Use:                name,
		Hidden:             true,
		DisableFlagParsing: true,
		RunE: func(*cobra.Command, []string) error {
			return fmt.Errorf(`"ovnd %s" needs Linux: %s`, name, instead)
		},
	}
}
