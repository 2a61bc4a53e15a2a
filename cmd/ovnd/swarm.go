package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"

	"github.com/docker/cli/cli/streams"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/internal/guest"
)

// adoptSwarm gives Docker's `swarm` commands ovnd's defaults, sources of join tokens
// and hints. "ovnd up" both starts a node and joins a swarm.
func (d *dockerCLI) adoptSwarm(group *cobra.Command) {
	for _, name := range []string{"init", "join"} {
		cmd := find(group, name)
		listen := cmd.Flags().Lookup("listen-addr")
		listen.DefValue = "" // see apiClient.listenAddr
		listen.Usage += " (default the advertised address)"
		completeValues(cmd, "availability", "active", "pause", "drain")
	}
	for _, name := range []string{"unlock-key", "update"} {
		before(find(group, name), d.renameOutput)
	}
	group.AddCommand(newBackupCommand(d.c))
	d.adoptInit(find(group, "init"))
	d.adoptJoin(find(group, "join"))
	d.adoptJoinToken(find(group, "join-token"))
}

func (d *dockerCLI) adoptInit(cmd *cobra.Command) {
	cmd.Long = `Initialize a swarm on a node that runs and is in none.
"ovnd up" does it when it starts a new node.`
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := d.silently(run, cmd, args); err != nil {
			return err
		}
		return printInitialized(cmd.Context(), d.out, d.Client(), d.host)
	}
}

func (d *dockerCLI) adoptJoin(cmd *cobra.Command) {
	cmd.Long = `Join a swarm with a node that runs and is in none.
"ovnd up HOST:PORT" starts a new node and does it.`
	cmd.PostRun = func(*cobra.Command, []string) { fmt.Fprintln(d.c.err, managersMay) }
	source := tokenSource{flag: "--token"}
	cmd.Flags().StringVar(&source.file, "token-file", "", tokenFileHelp)
	before(cmd, func(cmd *cobra.Command, _ []string) error {
		flag := cmd.Flags().Lookup("token")
		source.value = flag.Value.String()
		token, err := source.read(d.in)
		if err != nil {
			return err
		}
		if guest.IsToken(token) {
			return errors.New("this token is an invitation: a guest starts with \"ovnd up --join TOKEN\"")
		}
		return flag.Value.Set(token)
	})
}

func (d *dockerCLI) adoptJoinToken(cmd *cobra.Command) {
	cmd.ValidArgs = []string{"worker", "manager"}
	cmd.Example = `  ovnd swarm join-token worker
  ovnd swarm join-token -q worker >~/token && ovnd up --join-token-file ~/token 192.0.2.11:2377`
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if quiet, err := cmd.Flags().GetBool("quiet"); err != nil || quiet {
			return run(cmd, args)
		}
		if err := d.silently(run, cmd, args); err != nil {
			return err
		}
		if cmd.Flags().Changed("rotate") {
			fmt.Fprintf(d.out, "Successfully rotated %s join token.\n\n", args[0])
		}
		return printJoinCommand(cmd.Context(), d.out, d.Client(), d.host, swarm.NodeRole(args[0]))
	}
}

// silently runs a command and discards its output.
func (d *dockerCLI) silently(run func(*cobra.Command, []string) error, cmd *cobra.Command, args []string) error {
	defer func(out *streams.Out) { d.out = out }(d.out)
	d.out = streams.NewOut(io.Discard)
	return run(cmd, args)
}

func tokenFor(s swarm.Swarm, role swarm.NodeRole) string {
	if role == swarm.NodeRoleManager {
		return s.JoinTokens.Manager
	}
	return s.JoinTokens.Worker
}

// printJoinCommand prints the command that adds another machine to the swarm of this
// manager.
func printJoinCommand(ctx context.Context, w io.Writer, api client.APIClient, host string, role swarm.NodeRole) error {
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
	if s, err := nodeStatus(ctx, host); err == nil && s.Addresses.Name != "" {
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

// printInitialized prints what Docker prints after `swarm init`.
func printInitialized(ctx context.Context, w io.Writer, api client.APIClient, host string) error {
	info, err := api.Info(ctx, client.InfoOptions{})
	if err != nil {
		return err
	}
	fmt.Fprintf(w, "Swarm initialized: current node (%s) is now a manager.\n\n", info.Info.Swarm.NodeID)
	if err := printJoinCommand(ctx, w, api, host, swarm.NodeRoleWorker); err != nil {
		return err
	}
	fmt.Fprintln(w, "To add a manager to this swarm, run 'ovnd swarm join-token manager' and follow the instructions.")
	fmt.Fprintln(w, "\nWorkers are servers: they run the swarm's tasks. To let a laptop or a CI job use a network, invite it:\n\n    ovnd invite create NAME --network NETWORK")
	return nil
}

// managersMay is printed when a node has joined a swarm.
const managersMay = "The swarm's managers may now run any program here as this user, and open ports. To only use a network, ask for an invitation instead."

// printJoined prints what Docker prints after `swarm join`.
func printJoined(ctx context.Context, w io.Writer, api client.APIClient) error {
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
