package docker

import (
	"fmt"
	"slices"

	"github.com/docker/cli/cli/command"
	"github.com/docker/cli/cli/command/commands"
	"github.com/spf13/cobra"
)

// unsupported are the commands of Docker's CLI that need what no node has.
var unsupported = []string{"checkpoint", "manifest", "plugin"}

// All returns the top-level commands of Docker's CLI, without a parent.
func All(cli command.Cli) []*cobra.Command {
	var root cobra.Command
	commands.AddCommands(&root, cli)
	all := slices.Clone(root.Commands())
	root.RemoveCommand(all...)
	return slices.DeleteFunc(all, func(cmd *cobra.Command) bool { return slices.Contains(unsupported, cmd.Name()) })
}

// dockerCommands returns Docker's top-level commands with these names.
func dockerCommands(cli command.Cli, names ...string) map[string]*cobra.Command {
	found := make(map[string]*cobra.Command)
	for _, cmd := range All(cli) {
		found[cmd.Name()] = cmd
	}
	wanted := make(map[string]*cobra.Command, len(names))
	for _, name := range names {
		cmd, ok := found[name]
		if !ok {
			panic(fmt.Sprintf("docker/cli has no command %q any more", name))
		}
		wanted[name] = cmd
	}
	return wanted
}
