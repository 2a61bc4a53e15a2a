package lifecycle

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/node"
)

// tellRestored prints what a restore has brought back, and what is left for the user.
func tellRestored(c *cli.CLI, r node.Restored) {
	volumes := slices.Clone(r.Volumes)
	for _, v := range r.Copies {
		volumes = append(volumes, fmt.Sprintf("%s (from %s)", v.As, v.Node))
	}
	fmt.Fprintf(c.Out, "Restored the swarm as of %s. Volumes: %s.\n", r.Created.Local().Format(time.DateTime), cmp.Or(strings.Join(volumes, ", "), "none"))
	fmt.Fprintf(c.Out, "If its address has changed, run on each worker the command that \"%s swarm join-token worker\" prints here.\n", c.Program())
	if len(r.Kept) > 0 {
		fmt.Fprintf(c.Out, "This machine still has these volumes, and they keep their data: %s. To get the backup's, use \"%s volume restore --replace FILE NAME\".\n",
			strings.Join(r.Kept, ", "), c.Program())
	}
	tellCopies(c, r)
	c.Warn(r.Warnings)
	if len(r.Missing) > 0 {
		c.Warn([]string{"the backup lacks volumes that the manager had: " + strings.Join(r.Missing, ", ")})
	}
	if len(r.Lacking) > 0 {
		c.Warn([]string{"the backup lacks volumes of other nodes: " + strings.Join(r.Lacking, "; ")})
	}
	if len(r.Waiting) > 0 {
		c.Warn([]string{fmt.Sprintf(`these services wait for their data, unless it comes back with its node: %s. "%s service ps --no-trunc SERVICE" says how to go on`,
			strings.Join(r.Waiting, ", "), c.Program())})
	}
}

// tellCopies says how services get to the copies of other nodes' volumes.
func tellCopies(c *cli.CLI, r node.Restored) {
	var nodes []string
	for _, v := range r.Copies {
		if v.Outdated {
			fmt.Fprintf(c.Out, "Volume %s of node %s is named %s here. No service gets it, because another node's copy was used later.\n", v.Volume, v.Node, v.As)
		} else if !slices.Contains(nodes, v.Node) {
			nodes = append(nodes, v.Node)
		}
	}
	if len(nodes) == 0 {
		return
	}
	fmt.Fprint(c.Out, "\nServices wait for the nodes that had their volumes, because those may have newer data.\nIf a node is lost, remove it, and its services start with the backup's data:\n\n")
	for _, name := range nodes {
		fmt.Fprintf(c.Out, "    %s node rm --force %s\n", c.Program(), name)
	}
	if len(r.Constraints) > 0 {
		fmt.Fprint(c.Out, "\nThen add nodes that meet their constraints, or remove those:\n\n")
	}
	for _, service := range slices.Sorted(maps.Keys(r.Constraints)) {
		fmt.Fprintf(c.Out, "    %s service update", c.Program())
		for _, constraint := range r.Constraints[service] {
			fmt.Fprint(c.Out, " --constraint-rm ", cli.ShellQuote(constraint))
		}
		fmt.Fprintln(c.Out, "", service)
	}
	fmt.Fprintln(c.Out)
}
