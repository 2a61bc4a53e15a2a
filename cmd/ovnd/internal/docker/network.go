package docker

import (
	"fmt"
	"net/netip"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// adoptNetwork gives Docker's `network` commands ovnd's defaults.
func (d *dockerCLI) adoptNetwork(group *cobra.Command) {
	create := cli.Find(group, "create")
	create.Example = `  ovnd network create my_net
  ovnd network create --attachable --subnet 10.10.0.0/16 my_net
  ovnd network create --opt encrypted my_net
  ovnd network create --opt com.docker.network.driver.mtu=1400 my_net`
	driver := create.Flags().Lookup("driver")
	driver.DefValue = "overlay"
	_ = driver.Value.Set(driver.DefValue) // a string takes every value
	create.Flags().Lookup("attachable").Usage = `Let "ovnd run" and "ovnd attach" connect to the network`
	before(create, checkSubnets)

	cli.Find(group, "ls").Example = `  ovnd network ls --filter driver=overlay
  ovnd network ls --format 'table {{.ID}}\t{{.Name}}\t{{.Labels}}'`
	cli.Find(group, "inspect").Example = `  ovnd network inspect my_net
  ovnd network inspect --format '{{(index .IPAM.Config 0).Subnet}}' my_net`
	cli.Find(group, "inspect").Flags().Lookup("verbose").Usage = "Show the endpoints of the whole swarm, not only this node's"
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
