package docker

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// RenameHelp replaces Docker's name in the help of one of its commands, and sorts the subcommands.
func RenameHelp(cmd *cobra.Command) {
	cmd.Use, cmd.Short, cmd.Long, cmd.Example = toOvnd(cmd.Use), toOvnd(cmd.Short), toOvnd(cmd.Long), toOvnd(cmd.Example)
	cmd.Flags().VisitAll(func(f *pflag.Flag) { f.Usage = toOvnd(f.Usage) })
	sortCommands(cmd)
}
