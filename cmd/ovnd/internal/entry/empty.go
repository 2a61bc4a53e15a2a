package entry

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A script's unset variable makes an option empty, and an empty option means its default: the user's own node, the
// project of this directory, or no filter. Scripts rely on that, as they do with Docker. So only the commands that
// delete volumes or keys refuse an empty option: nothing brings those back.
var (
	// sweeping are the commands that delete without naming what, and deleting all that may delete volumes or keys.
	sweeping = []string{"uninstall", "prune", "leave"}
	deleting = append([]string{"rm", "down"}, sweeping...)
	// narrowing are the options that choose what they hit.
	narrowing = []string{"--state-dir", "--host", "-H", "--context", "--filter", "--node", "--project-name", "-p", "--project-directory"}
)

// refuseEmptyOptions adds that check to the commands.
func refuseEmptyOptions(root *cobra.Command, c *cli.CLI) {
	cli.EachCommand(root, func(cmd *cobra.Command) {
		if checkArgs := cmd.Args; slices.Contains(deleting, cmd.Name()) {
			cmd.Args = func(cmd *cobra.Command, args []string) error {
				if name := emptyOption(cmd, c); name != "" && deletesData(cmd) {
					return fmt.Errorf("%s is empty, so %q could affect more than you intend: give it a value, or leave it out", name, cmd.CommandPath())
				}
				if checkArgs == nil {
					return nil
				}
				return checkArgs(cmd, args)
			}
		}
	})
}

// deletesData reports whether one of the deleting commands is going to delete volumes or keys.
func deletesData(cmd *cobra.Command) bool {
	withVolumes, _ := cmd.Flags().GetBool("volumes") // false without that flag
	return withVolumes || cmd.Parent().Name() == "volume" || cmd.Name() == "uninstall" || cmd.Name() == "leave"
}

// emptyOption returns the name of an empty option or variable, or "". It reads the command line itself, because the
// flag --filter forgets an empty value.
func emptyOption(cmd *cobra.Command, c *cli.CLI) string {
	for i, arg := range c.Args {
		name, value, hasValue := strings.Cut(arg, "=")
		if !hasValue && i+1 < len(c.Args) {
			value = c.Args[i+1]
		}
		// An unset variable turns "label!=$KEEP" into a filter that spares nothing.
		if value = strings.TrimSpace(value); slices.Contains(narrowing, name) && (value == "" || value == "label!=") {
			return strings.TrimSpace(name + " " + value)
		}
	}
	// For other commands an empty variable stays a way to choose the default node.
	const variable = "OVND_STATE_DIR"
	if _, isSet := os.LookupEnv(variable); isSet && c.StateDirOrEnv() == "" && !c.HostGiven() && slices.Contains(sweeping, cmd.Name()) {
		return variable
	}
	return ""
}
