package docker

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/docker/cli/cli/streams"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/internal/guest"
)

// adoptSwarm gives Docker's `swarm` commands ovnd's defaults, sources of join tokens
// and hints. "ovnd up" both starts a node and joins a swarm.
func (d *dockerCLI) adoptSwarm(group *cobra.Command) {
	for _, name := range []string{"init", "join"} {
		cmd := cli.Find(group, name)
		listen := cmd.Flags().Lookup("listen-addr")
		listen.DefValue = "" // see apiClient.cli.ListenAddr
		listen.Usage += " (default the advertised address)"
		cli.CompleteValues(cmd, "availability", "active", "pause", "drain")
	}
	for _, name := range []string{"unlock-key", "update"} {
		before(cli.Find(group, name), d.renameOutput)
	}
	group.AddCommand(newBackupCommand(d.c))
	d.adoptInit(cli.Find(group, "init"))
	d.adoptJoin(cli.Find(group, "join"))
	d.adoptJoinToken(cli.Find(group, "join-token"))
	d.adoptSwarmUpdate(cli.Find(group, "update"))
}

func (d *dockerCLI) adoptSwarmUpdate(cmd *cobra.Command) {
	replace := cmd.Flags().Bool("replace-keys", false, "Replace the swarm's shared keys now, even if that cuts off nodes that reach no manager")
	cmd.PostRunE = func(cmd *cobra.Command, args []string) error {
		if !*replace {
			return nil
		}
		return d.c.WithAPI(func(ctx context.Context, api *ovnd.Client, _ []string) error {
			if err := api.ReplaceKeys(ctx); err != nil {
				return err
			}
			nodes, _ := d.Client().NodeList(ctx, client.NodeListOptions{}) // the command has done its work
			d.c.Warn(keyWarnings(nodes.Items, nil))
			return nil
		})(cmd, args)
	}
}

func (d *dockerCLI) adoptInit(cmd *cobra.Command) {
	cmd.Long = `Initialize a swarm on a running node that is not in a swarm. "ovnd up" does
this itself when it starts a new node.`
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := d.silently(run, cmd, args); err != nil {
			return err
		}
		if cmd.Flags().Changed("autolock") {
			finish := d.endAutolock
			if locks, _ := cmd.Flags().GetBool("autolock"); locks { // Docker's command has the flag
				finish = d.printUnlockKey
			}
			if err := finish(cmd.Context()); err != nil {
				return err
			}
		}
		return dockerapi.PrintInitialized(cmd.Context(), d.out, d.Client(), d.host)
	}
}

// endAutolock turns autolock off. --force-new-cluster keeps it, because the API cannot tell false from a missing flag.
func (d *dockerCLI) endAutolock(ctx context.Context) error {
	res, err := d.Client().SwarmInspect(ctx, client.SwarmInspectOptions{})
	if sw := res.Swarm; err == nil && sw.Spec.EncryptionConfig.AutoLockManagers {
		sw.Spec.EncryptionConfig.AutoLockManagers = false
		_, err = d.Client().SwarmUpdate(ctx, client.SwarmUpdateOptions{Version: sw.Version, Spec: sw.Spec})
	}
	if err != nil {
		return fmt.Errorf(`the swarm has started, but may still have autolock: run "%s swarm update --autolock=false": %w`, d.c.Program(), err)
	}
	return nil
}

func (d *dockerCLI) printUnlockKey(ctx context.Context) error {
	res, err := d.Client().SwarmGetUnlockKey(ctx)
	if err != nil {
		return fmt.Errorf(`the swarm has started, but its unlock key is unknown: run "%s swarm unlock-key": %w`, d.c.Program(), err)
	}
	fmt.Fprintf(d.out, "After each start a manager needs \"%s swarm unlock\" with this key. Store it now:\n\n    %s\n\n", d.c.Program(), res.Key)
	return nil
}

func (d *dockerCLI) adoptJoin(cmd *cobra.Command) {
	cmd.Long = `Join a running node that is not in a swarm to an existing swarm.
"ovnd up HOST:PORT" starts a new node and joins it in one step.`
	cmd.PostRun = func(*cobra.Command, []string) { fmt.Fprintln(d.c.Err, dockerapi.ManagersMay) }
	source := cli.TokenSource{Flag: "--token"}
	cmd.Flags().StringVar(&source.File, "token-file", "", cli.TokenFileHelp)
	before(cmd, func(cmd *cobra.Command, _ []string) error {
		flag := cmd.Flags().Lookup("token")
		source.Value = flag.Value.String()
		found, err := source.Read(d.in)
		if err != nil {
			return err
		}
		if guest.IsToken(found.Token) {
			return errors.New("this token is an invitation: a guest starts with \"ovnd up --join TOKEN\"")
		}
		return flag.Value.Set(found.Token)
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
		return dockerapi.PrintJoinCommand(cmd.Context(), d.out, d.Client(), d.host, swarm.NodeRole(args[0]))
	}
}

// silently runs a command and discards its output.
func (d *dockerCLI) silently(run func(*cobra.Command, []string) error, cmd *cobra.Command, args []string) error {
	defer func(out *streams.Out) { d.out = out }(d.out)
	d.out = streams.NewOut(io.Discard)
	return run(cmd, args)
}
