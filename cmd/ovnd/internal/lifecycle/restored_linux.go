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
	if len(r.Pinned) > 0 {
		fmt.Fprintf(c.Out, "These services now have the label ovnd.volumes=pin, so that they stay with their data: %s.\n", strings.Join(r.Pinned, ", "))
	}
	tellCopies(c, r)
	c.Warn(r.Warnings)
	if len(r.Missing) > 0 {
		fmt.Fprintf(c.Err, "WARNING: the backup lacks volumes that the manager had, so services start with empty ones: %s\n", strings.Join(r.Missing, ", "))
	}
	if len(r.Lacking) > 0 {
		fmt.Fprintf(c.Err, "WARNING: the backup lacks volumes of other nodes, so services that move from there start with empty ones: %s\n", strings.Join(r.Lacking, "; "))
	}
}

// tellCopies says how services get to the copies of other nodes' volumes.
func tellCopies(c *cli.CLI, r node.Restored) {
	if len(r.Copies) == 0 {
		return
	}
	fmt.Fprint(c.Out, "\nServices wait for the nodes that had their volumes, because those may have newer data.\nIf a node is lost, remove it, and its services start here with the backup's data:\n\n")
	for _, v := range slices.CompactFunc(slices.Clone(r.Copies), func(a, b node.RestoredCopy) bool { return a.Node == b.Node }) {
		fmt.Fprintf(c.Out, "    %s node rm --force %s\n", c.Program(), v.Node)
	}
	if len(r.Constraints) > 0 {
		fmt.Fprint(c.Out, "\nThen also remove the constraints that keep them off this node:\n\n")
	}
	for _, service := range slices.Sorted(maps.Keys(r.Constraints)) {
		fmt.Fprintf(c.Out, "    %s service update", c.Program())
		for _, constraint := range r.Constraints[service] {
			fmt.Fprint(c.Out, " --constraint-rm ", cli.ShellQuote(constraint))
		}
		fmt.Fprintln(c.Out, "", service)
	}
	fmt.Fprintln(c.Out)
	for _, v := range r.Copies {
		if v.As != v.Volume {
			fmt.Fprintf(c.Err, "WARNING: several nodes have a volume %s, so the volume of %s is named %s here. If that node is lost, a service that is pinned to it waits until you choose a volume: see \"%s service ps --no-trunc SERVICE\".\n",
				v.Volume, v.Node, v.As, c.Program())
		}
	}
}
