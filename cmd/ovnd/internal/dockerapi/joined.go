package dockerapi

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

func tokenFor(s swarm.Swarm, role swarm.NodeRole) string {
	if role == swarm.NodeRoleManager {
		return s.JoinTokens.Manager
	}
	return s.JoinTokens.Worker
}

// PrintJoinCommand prints the command that adds another machine to the swarm of this
// manager.
func PrintJoinCommand(ctx context.Context, w io.Writer, api client.APIClient, host string, role swarm.NodeRole) error {
	info, err := api.Info(ctx, client.InfoOptions{})
	if err != nil {
		return err
	}
	res, err := api.SwarmInspect(ctx, client.SwarmInspectOptions{})
	if err != nil {
		return err
	}
	n, err := api.NodeInspect(ctx, info.Info.Swarm.NodeID, client.NodeInspectOptions{})
	if err != nil || n.Node.ManagerStatus == nil {
		return err
	}
	manager := n.Node.ManagerStatus.Addr
	if s, err := cli.Status(ctx, host); err == nil && s.Addresses.Name != "" {
		_, port, _ := net.SplitHostPort(manager)
		manager = net.JoinHostPort(s.Addresses.Name, port)
	}
	join := fmt.Sprintf("--join %s %s", tokenFor(res.Swarm, role), manager)
	if at, err := netip.ParseAddrPort(manager); err == nil && at.Addr().IsLoopback() {
		fmt.Fprintf(w, `To add a %s to this swarm, run the following command on this machine, with a directory and
a loopback address for each node (other machines do not reach %s):

    ovnd --state-dir ~/ovnd-2 up --advertise-addr %s %s

`, role, at.Addr(), at.Addr().Next(), join)
		return nil
	}
	fmt.Fprintf(w, "To add a %s to this swarm, run the following command:\n\n    ovnd up %s\n\n", role, join)
	if at, err := netip.ParseAddrPort(manager); err == nil && at.Addr().IsPrivate() {
		fmt.Fprintf(w, "From other networks, put this machine's public address or name in place of %s. Only TCP port %d has to be open.\n\n", at.Addr(), at.Port())
	}
	return nil
}

// PrintInitialized prints what Docker prints after `swarm init`.
func PrintInitialized(ctx context.Context, w io.Writer, api client.APIClient, host string) error {
	info, err := api.Info(ctx, client.InfoOptions{})
	if err != nil {
		return err
	}
	fmt.Fprintf(w, "Swarm initialized: current node (%s) is now a manager.\n\n", info.Info.Swarm.NodeID)
	if err := PrintJoinCommand(ctx, w, api, host, swarm.NodeRoleWorker); err != nil {
		return err
	}
	fmt.Fprintln(w, "To add a manager to this swarm, run 'ovnd swarm join-token manager' and follow the instructions.")
	fmt.Fprintln(w, "\nWorkers are servers: they run the swarm's tasks. To let a laptop or a CI job use a network, invite it:\n\n    ovnd invite create NAME --network NETWORK")
	return nil
}

// ManagersMay is printed when a node has joined a swarm.
const ManagersMay = "The swarm's managers may now run any program here as this user, and open ports. To only use a network, ask for an invitation instead."

// PrintJoined prints what Docker prints after `swarm join`.
func PrintJoined(ctx context.Context, w io.Writer, api client.APIClient) error {
	info, err := api.Info(ctx, client.InfoOptions{})
	if err != nil {
		return err
	}
	role := swarm.NodeRoleWorker
	if info.Info.Swarm.ControlAvailable {
		role = swarm.NodeRoleManager
	}
	fmt.Fprintf(w, "This node joined a swarm as a %s.\n", role)
	return nil
}
