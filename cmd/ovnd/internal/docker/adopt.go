package docker

import (
	"crypto/rand"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/model"
)

// adoptNetwork gives Docker's `network` commands ovnd's defaults.
func (d *dockerCLI) adoptNetwork(group *cobra.Command) {
	create := cli.Find(group, "create")
	create.Example = `  ovnd network create my_net
  ovnd network create --attachable --subnet 10.10.0.0/16 my_net
  ovnd network create --opt encrypted my_net
  ovnd network create --opt com.docker.network.driver.mtu=1400 my_net

  # with an external VXLAN device at 192.0.2.20, port 8472, VXLAN ID 42
  ovnd network create --subnet 10.10.0.0/24 --ip-range 10.10.0.0/25 \
    --opt com.docker.network.driver.overlay.vxlanid_list=42 \
    --opt ovnd.vtep.lab=192.0.2.20:8472,learn my_net`
	driver := create.Flags().Lookup("driver")
	driver.DefValue = "overlay"
	_ = driver.Value.Set(driver.DefValue) // a string takes every value
	create.Flags().Lookup("attachable").Usage = `Let "ovnd run" and "ovnd attach" connect to the network`
	before(create, checkSubnets)

	cli.Find(group, "ls").Example = `  ovnd network ls --filter driver=overlay
  ovnd network ls --format 'table {{.ID}}\t{{.Name}}\t{{.Labels}}'`
	cli.Find(group, "inspect").Example = `  ovnd network inspect my_net
  ovnd network inspect --format '{{(index .IPAM.Config 0).Subnet}}' my_net`
	cli.Find(group, "inspect").Flags().Lookup("verbose").Usage = "Also show the endpoints of other nodes, and the hosts behind external VXLAN devices"
	before(cli.Find(group, "rm"), d.renameOutput)
	prune := cli.Find(group, "prune")
	run := prune.RunE
	prune.RunE = func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if _, cancelled := err.(interface{ Cancelled() }); cancelled {
			return nil // the user said no
		}
		return err
	}
}

// checkSubnets names the flag of a subnet that is none: Docker's client says "no '/'".
func checkSubnets(cmd *cobra.Command, _ []string) error {
	subnets, err := cmd.Flags().GetStringSlice("subnet")
	if err != nil {
		return err
	}
	for _, s := range subnets {
		if _, err := netip.ParsePrefix(s); err != nil {
			return fmt.Errorf("--subnet: %q is not an address range such as 10.10.0.0/16", s)
		}
	}
	return nil
}

// adoptNode makes `node ls` end with the warnings that the nodes have reported.
func (d *dockerCLI) adoptNode(group *cobra.Command) {
	d.adoptNodeRemove(cli.Find(group, "rm"))
	cli.Find(group, "promote").PostRunE = d.warnOfTwoManagers
	cli.Find(group, "update").PostRunE = func(cmd *cobra.Command, args []string) error {
		d.warnOfHeldTasks(cmd, args)
		if role, _ := cmd.Flags().GetString("role"); role != string(swarm.NodeRoleManager) {
			return nil
		}
		return d.warnOfTwoManagers(cmd, args)
	}
	cli.Find(group, "ls").PostRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("quiet") || cmd.Flags().Changed("format") {
			return nil
		}
		nodes, err := d.Client().NodeList(cmd.Context(), client.NodeListOptions{})
		for _, n := range nodes.Items {
			if n.Status.State != swarm.NodeStateReady {
				continue
			}
			for _, line := range model.NodeWarnings(n) {
				fmt.Fprintf(d.err, "WARNING: node %q: %s\n", n.Description.Hostname, line)
			}
		}
		return err
	}
}

// adoptNodeRemove makes `node rm` name the nodes that the swarm's new keys wait for, and those that will miss them.
func (d *dockerCLI) adoptNodeRemove(cmd *cobra.Command) {
	cmd.Long = `Remove one or more nodes from the swarm.
The other nodes stop exchanging packets with them, and the swarm's keys are replaced.`
	cmd.PostRun = func(cmd *cobra.Command, _ []string) {
		nodes, _ := d.Client().NodeList(cmd.Context(), client.NodeListOptions{}) // the command has done its work
		var keys types.Keys
		if api, err := d.c.API(); err == nil {
			keys, _ = api.Keys(cmd.Context()) // likewise
		}
		d.c.Warn(keyWarnings(nodes.Items, keys.Awaited))
	}
}

// keyWarnings returns the warnings about a replacement of the keys. It blames no node for being Unknown, which all
// healthy nodes are for some seconds after an election.
func keyWarnings(nodes []swarm.Node, awaited map[string]string) []string {
	var caveat []string
	nodes = slices.Clone(nodes)
	for i, n := range nodes {
		if n.Status.State == swarm.NodeStateUnknown && n.Description.Hostname != "" && awaited[n.ID] == "" {
			nodes[i].Status.State = swarm.NodeStateReady
			caveat = []string{`some nodes have not reported to the new leader yet, and get the new keys when they do. Check "ovnd node ls" in a minute`}
		}
	}
	return append(model.KeyReplacementWarnings(nodes, awaited), caveat...)
}

// warnOfTwoManagers prints a warning if the swarm has two managers, which fail more often than one.
func (d *dockerCLI) warnOfTwoManagers(cmd *cobra.Command, _ []string) error {
	nodes, _ := d.Client().NodeList(cmd.Context(), client.NodeListOptions{}) // the command has done its work
	if managers := slices.DeleteFunc(nodes.Items, func(n swarm.Node) bool { return n.Spec.Role != swarm.NodeRoleManager }); len(managers) == 2 {
		d.c.Warn([]string{"the swarm has two managers, and cannot be managed while either is down: promote a third node, or keep one manager and a backup"})
	}
	return nil
}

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

// keepOutputOnError makes a command replace the file of its flag --output only if it succeeds.
// Docker's commands replace it by whatever has arrived before an error.
func keepOutputOnError(cmd *cobra.Command) {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		output := cmd.Flags().Lookup("output").Value
		path := output.String()
		info, err := os.Lstat(path)
		irregular := err == nil && !info.Mode().IsRegular()
		if path == "" || irregular { // the command refuses other types
			return run(cmd, args)
		}
		partial := filepath.Join(filepath.Dir(path), ".ovnd-"+rand.Text()[:8]+".partial")
		defer os.Remove(partial)
		if err := output.Set(partial); err != nil {
			return err
		}
		if err := run(cmd, args); err != nil {
			return err
		}
		return atomicfile.Commit(partial, path)
	}
}
