package entry

import (
	"cmp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/connect"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/status"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// helpGroups are the sections of the help text, with their commands in order.
var helpGroups = []struct{ title, names string }{
	{"Get started", "demo compose test up status health down doctor"},
	{"Run services", "network service stack secret config"},
	{"Run containers", "container ps exec logs stop kill pause unpause wait port inspect volume"},
	{"Build and share images", "build image builder login logout"},
	{"Connect your own programs", "run forward expose proxy env nc attach plugin"},
	{"Test and observe the network", "fault check ping flows top ui capture bench"},
	{"Manage machines", "swarm node invite guest upgrade enable disable uninstall"},
	{"Other commands", "events info system version completion"},
}

// NewRoot returns the root command with the commands that are the same in both programs, and with more.
func NewRoot(c *cli.CLI, short string, more ...*cobra.Command) *cobra.Command {
	cobra.EnableCommandSorting = false
	root := cli.NewGroup("ovnd [OPTIONS] COMMAND", short,
		status.NewCommand(c),
		status.NewHealthCommand(c),
		connect.NewProxyCommand(c),
		connect.NewForwardCommand(c),
		connect.NewExposeCommand(c),
		connect.NewNcCommand(c),
		connect.NewEnvCommand(c),
		status.NewPingCommand(c),
		status.NewCheckCommand(c),
	)
	root.AddCommand(more...)
	// `service create --host` is another flag than the global one, which comes first.
	root.TraverseChildren = true
	version, commit, _ := buildinfo.Read()
	root.Version = version + ", build " + cmp.Or(commit, "unknown")
	root.SetVersionTemplate("ovnd version {{.Version}}\n")
	return root
}

// CommandNames returns the commands of the full program's help text.
func CommandNames() (names []string) {
	for _, group := range helpGroups {
		names = append(names, strings.Fields(group.names)...)
	}
	return names
}

// FinishRoot adds the global flags and the help texts to a root that has all [CommandNames].
func FinishRoot(root *cobra.Command, c *cli.CLI) {
	c.AddGlobalFlags(root)
	root.InitDefaultCompletionCmd()
	for _, group := range helpGroups {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title})
		for name := range strings.FieldsSeq(group.names) {
			cmd := cli.Find(root, name)
			cmd.GroupID = group.title
			root.RemoveCommand(cmd)
			root.AddCommand(cmd)
		}
	}
	cli.SetUsage(root)
}
