package docker

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// inspectTypes are the object types that `inspect` finds on a node.
var inspectTypes = []string{"container", "network", "service", "task", "node"}

// adoptInspect limits Docker's `inspect` to the types that a node has.
func adoptInspect(inspect *cobra.Command) {
	inspect.Example = `  ovnd inspect my-test my_net
  ovnd inspect --type task --format '{{.Status.State}}' js3kw89zbb09`
	run := inspect.RunE
	inspect.RunE = func(cmd *cobra.Command, args []string) error {
		flag := cmd.Flags().Lookup("type")
		if kind := flag.Value.String(); kind != "" && !slices.Contains(inspectTypes, kind) {
			return fmt.Errorf(`unknown type: %q: must be one of "%s"`, kind, strings.Join(inspectTypes, `", "`))
		}
		return run(cmd, args)
	}
}
