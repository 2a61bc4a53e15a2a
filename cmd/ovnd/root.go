package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/check"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/connect"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/docker"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/faults"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/guests"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/lifecycle"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/observe"
	"github.com/ovnd/ovnd/internal/util/buildinfo"
)

// systemCommands are those that differ between Linux and the systems where ovnd is only a guest.
type systemCommands struct {
	up, down, enable, disable, upgrade, doctor, demo, compose, test, bench, attach, plugin *cobra.Command
	// newBuild returns the command build, which has several places.
	newBuild func() *cobra.Command
	// startNode runs before login, because a node knows which registries have no TLS. It may be nil.
	startNode func(*cobra.Command, []string) error
	// example is that of the root command.
	example string
}

// helpGroups are the sections of the help text, with their commands in order.
var helpGroups = []struct{ title, names string }{
	{"Get started", "demo compose test up status down doctor"},
	{"Run services", "network service stack secret config"},
	{"Run containers", "container ps exec logs stop kill wait port inspect volume"},
	{"Build and share images", "build image builder login logout"},
	{"Connect your own programs", "run forward expose proxy env nc attach plugin"},
	{"Test and observe the network", "fault check ping flows top ui capture bench"},
	{"Manage machines", "swarm node invite guest upgrade enable disable"},
	{"Other commands", "events info system version completion"},
}

func groupCommands(root *cobra.Command) {
	for _, group := range helpGroups {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title})
		for name := range strings.FieldsSeq(group.names) {
			cmd := cli.Find(root, name)
			cmd.GroupID = group.title
			root.RemoveCommand(cmd)
			root.AddCommand(cmd)
		}
	}
}

func newRootCommand(c *cli.CLI) *cobra.Command {
	system := newSystemCommands(c)
	root := cli.NewGroup("ovnd [OPTIONS] COMMAND", "Overlay networks in user space: a rootless Docker Swarm node",
		system.up,
		system.down,
		system.enable,
		system.disable,
		system.upgrade,
		observe.NewStatusCommand(c),
		system.doctor,
		system.demo,
		system.compose,
		system.test,
		faults.NewFaultCommand(c),
		system.bench,
		connect.NewRunCommand(c),
		guests.NewInviteCommand(c),
		guests.NewGuestCommand(c),
		system.attach,
		system.plugin,
		connect.NewProxyCommand(c),
		connect.NewForwardCommand(c),
		connect.NewExposeCommand(c),
		connect.NewNcCommand(c),
		check.NewPingCommand(c),
		check.NewCheckCommand(c),
		observe.NewFlowsCommand(c),
		observe.NewCaptureCommand(c),
		observe.NewUICommand(c),
		connect.NewEnvCommand(c),
	)
	root.Example = system.example
	cobra.EnableCommandSorting = false
	// `service create --host` is another flag than the global one, which comes first.
	root.TraverseChildren = true
	docker.AddCommands(root, c)
	docker.AddBuild(root, system.newBuild)
	cli.Find(root, "login").PersistentPreRunE = system.startNode
	lifecycle.AddConfigInit(root, c)
	lifecycle.AdoptLeave(root, c)

	c.AddGlobalFlags(root)
	version, commit, _ := buildinfo.Read()
	root.Version = version + ", build " + cmp.Or(commit, "unknown")
	root.SetVersionTemplate("ovnd version {{.Version}}\n")
	root.InitDefaultCompletionCmd()
	groupCommands(root)
	cli.SetUsage(root)
	return root
}

// newGuestOnlyCommands returns the commands of macOS and Windows, where package daemon takes the
// place of a node.
func newGuestOnlyCommands(c *cli.CLI) systemCommands {
	const (
		atLogin = `to start the guest at login, add "ovnd up" to your login items or scheduled tasks`
		reach   = `"ovnd forward" and "ovnd proxy" lead to the networks, and "ovnd expose" from them`
		onLinux = "run it on a server or in a virtual machine"
	)
	return systemCommands{
		up: lifecycle.NewGuestUpCommand(c), down: lifecycle.NewGuestDownCommand(c), doctor: lifecycle.NewGuestDoctorCommand(c),
		enable: needsLinux("enable", atLogin), disable: needsLinux("disable", `"ovnd down" stops the guest`),
		upgrade: needsLinux("upgrade", `run "ovnd down", replace the program, and run "ovnd up"`),
		demo:    needsLinux("demo", onLinux), test: needsLinux("test", onLinux), bench: needsLinux("bench", onLinux),
		compose:  needsLinux("compose", onLinux),
		newBuild: func() *cobra.Command { return needsLinux("build", onLinux) },
		attach:   needsLinux("attach", reach), plugin: needsLinux("plugin", reach),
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
