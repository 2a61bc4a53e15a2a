package docker

import (
	"fmt"
	_ "unsafe" // for go:linkname

	"github.com/docker/cli/cli/command"
	_ "github.com/docker/cli/cli/command/builder"   // registers builder
	_ "github.com/docker/cli/cli/command/config"    // registers config
	_ "github.com/docker/cli/cli/command/container" // registers ps, exec, logs, container and more
	_ "github.com/docker/cli/cli/command/image"     // registers image
	_ "github.com/docker/cli/cli/command/network"   // registers network
	_ "github.com/docker/cli/cli/command/node"      // registers node
	_ "github.com/docker/cli/cli/command/registry"  // registers login, logout and search
	_ "github.com/docker/cli/cli/command/secret"    // registers secret
	_ "github.com/docker/cli/cli/command/service"   // registers service
	_ "github.com/docker/cli/cli/command/stack"     // registers stack
	_ "github.com/docker/cli/cli/command/swarm"     // registers swarm
	_ "github.com/docker/cli/cli/command/system"    // registers inspect, events and version
	_ "github.com/docker/cli/cli/command/volume"    // registers volume
	"github.com/spf13/cobra"
)

// registered returns the constructors of Docker's commands, which the packages above
// register at start-up. Docker keeps the list in an internal package and exports none
// of the commands, so the alternative is to copy their flags, columns and progress
// lines. If docker/cli moves or changes the function, the linker fails ("relocation
// target … not defined") or TestDockerCommandsAreWhereTheyWere does: then pin the
// previous version, or follow the function to its new place.
//
//go:linkname registered github.com/docker/cli/internal/commands.Commands
func registered() []func(command.Cli) *cobra.Command

// All returns the top-level commands of Docker's CLI whose packages are linked.
func All(cli command.Cli) (all []*cobra.Command) {
	for _, newCommand := range registered() {
		all = append(all, newCommand(cli))
	}
	return all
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
