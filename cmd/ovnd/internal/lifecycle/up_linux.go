package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/docker/cli/opts"
	"github.com/moby/moby/api/types/swarm"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/proc/startmem"
	"github.com/ovnd/ovnd/node"
	"github.com/ovnd/ovnd/node/config"
)

// NewUpCommand returns `up`.
func NewUpCommand(c *cli.CLI) *cobra.Command {
	_, cmd := newUp(c)
	return cmd
}

func newUp(c *cli.CLI) (*upFlags, *cobra.Command) {
	f := &upFlags{labels: opts.NewListOpts(opts.ValidateLabel)}
	cmd := &cobra.Command{
		Use:   "up [OPTIONS] [HOST:PORT]",
		Short: "Start a node, with a new swarm or in an existing one, or a guest",
		// Other programs call it so.
		SuggestFor: []string{"start", "init", "join"},
		Long: `Start a node in the background and return when it is ready. A node that was in
a swarm returns to it. A new node, and one that has left its swarm, starts a
swarm, or joins the one of the manager at HOST:PORT with a join token.

With an invitation (see "ovnd invite create") the machine becomes a guest: it
uses the invitation's networks and runs no tasks. HOST:PORT overrides the
addresses in the invitation. Later a plain "ovnd up" reconnects, and a new
invitation replaces the old one.

Each option has an environment variable, such as OVND_ADVERTISE_ADDR, unless
its text says otherwise. OVND_JOIN_ADDR sets HOST:PORT. Options can also come
from a file: see "ovnd config init". A running node applies --ipv6 and
--no-ipv6 at once, and its tasks keep running.

The node remembers these options for its next start; an empty value clears one:`,
		Example: `  ovnd up
  ovnd up --join SWMTKN-1-... 192.0.2.11:2377
  ovnd up --join OVNDINV-1-...
  ovnd up --join-token-file ~/token 192.0.2.11:2377
  ovnd up --state-dir ~/n2 --advertise-addr 127.0.0.3 --join SWMTKN-1-... 127.0.0.2:2377`,
		Args: func(cmd *cobra.Command, args []string) error { return f.args(c, cmd, startup.WithAddrEnv(args)) },
		RunE: f.RunE(c, func(ctx context.Context, u *startup.Call) error { return f.up(ctx, &upCall{u}) }),
	}
	f.add(cmd)
	remembered := slices.Concat([]string{"hostname", "label"}, startup.Remembered.Of(cmd.Flags())) // the node stores the first two
	for line := range slices.Chunk(remembered, 4) {
		cmd.Long += "\n  --" + strings.Join(line, " --")
	}
	return f, cmd
}

// An upCall is a call of `up` that may start a node.
type upCall struct{ *startup.Call }

// up is `up` for a program that can be a node.
func (f *upFlags) up(ctx context.Context, u *upCall) error {
	if f.private && !f.Foreground {
		return u.Start(ctx, false) // for startPrivate, which tells the user
	}
	cfg, err := f.config(u)
	if err != nil {
		return u.Sources.Explain(err)
	}
	if err := f.checkFounder(u); err != nil {
		return err
	}
	if f.private {
		err = makePrivate(&cfg, u.Paths)
	} else if u.EmptyToken != nil && f.needsToken(u) {
		err = u.EmptyToken
	}
	if err != nil {
		return err
	}
	isGuest, err := u.startsGuest(&cfg)
	if isGuest {
		err = u.limitToGuest(&cfg)
	}
	if err != nil {
		return err
	}
	if f.CheckOnly {
		return u.checkStart(ctx, cfg, isGuest)
	}
	if _, running := u.Paths.Running(); !running {
		endKilledJobs(u.CLI, u.Paths)
		reserve.ReleaseInodes(u.Paths.StateDir) // the log may be a new file
	}
	if dir := localswarm.Current(); dir != "" {
		atomicfile.SkipSyncs(dir)
	}
	if err := f.restore.run(ctx, u, &cfg, f.Foreground); err != nil {
		return err
	}
	if err := u.applyIPv6(ctx, &cfg, f.Foreground); err != nil {
		return err
	}
	switch {
	case f.Foreground:
		return f.runNode(ctx, u, cfg)
	case isGuest:
		return u.UpGuest(ctx)
	}
	return u.upNode(ctx, &cfg, &f.Join)
}

// needsToken reports whether a call without a token would start a new swarm, or names a manager to join.
func (f *upFlags) needsToken(u *upCall) bool {
	if u.Manager != "" {
		return f.Ephemeral || !startup.HasGuest(u.Paths)
	}
	if _, running := u.Paths.Running(); running || f.restore.file != "" || os.Getenv(background.OutsideEnv) != "" {
		return false
	}
	if f.Ephemeral {
		return true
	}
	return !startup.HasGuest(u.Paths) && !config.Paths(u.Paths).HasSwarm()
}

// args accepts a manager's address only with a token or for a guest, and requires the address
// with a join token. A node that is in a swarm needs no token: one in the environment was for
// another node.
func (f *upFlags) args(c *cli.CLI, cmd *cobra.Command, args []string) error {
	paths, err := c.Paths()
	member, wasGuest := err == nil && config.Paths(paths).HasSwarm(), err == nil && startup.HasGuest(paths)
	found := f.Join.Peek()
	given, invited := f.Join.Given(), guest.IsToken(found.Token)
	inEnv := given && f.Join.Value == "" && f.Join.File == ""
	hasToken := given || wasGuest || f.Join.EmptyError() != nil
	switch {
	case len(args) > 0 && hasToken:
		return cli.OneArg(cmd, args)
	case len(args) == 1:
		return fmt.Errorf("the manager at %s wants a join token: give it with --join, --join-token-file or %s (\"ovnd swarm join-token worker\" prints one there)", args[0], tokenarg.Env)
	case len(args) > 0:
		return cli.NoArgs(cmd, args)
	case inEnv && (member && (!invited || !f.Ephemeral) || wasGuest && !invited):
		return os.Unsetenv(tokenarg.Env)
	case found.Token == "" || invited || found.Manager != "" || f.Join.File != "": // checked when the token is read
		return nil
	case inEnv:
		return errNoManager
	}
	return errNoAddress
}

// stayOutside cancels the join of a node that has left its swarm before an upgrade.
func (u *upCall) stayOutside(cfg *config.Config) {
	if tokenarg.TakeEnv(background.OutsideEnv) != "" {
		cfg.JoinAddr, cfg.JoinToken = "", ""
		u.Token = ""
	}
}

// checkStart returns the error with which runNode would fail in the place of the running node.
func (u *upCall) checkStart(ctx context.Context, cfg config.Config, isGuest bool) error {
	u.stayOutside(&cfg)
	n, err := node.New(cfg)
	if err == nil && isGuest {
		err = u.CheckGuest(ctx)
	}
	if err != nil {
		return err
	}
	return cmp.Or(n.CheckStart(), u.CheckListeners(cfg.ProxyAddr, cfg.DNSAddr, cfg.MetricsAddr))
}

// runNode runs the node in this process.
func (f *upFlags) runNode(ctx context.Context, u *upCall, cfg config.Config) error {
	u.stayOutside(&cfg)
	var n *node.Node
	restart := background.Restarter(u.PassedToken())
	cfg.Moved = func() error {
		if switched := n.IPv6() == cfg.NoIPv6; switched {
			return restart(background.IPv6Flag(n.IPv6()))
		}
		return restart()
	}
	return u.RunHere(ctx, func(ready func()) (err error) {
		if f.node.Founder != "" && f.awaitSwarm(ctx, u, &cfg) != nil {
			return nil // it was stopped
		}
		if n, err = node.New(cfg); err != nil {
			return err
		}
		startmem.ReleaseHeap()
		return n.Run(ctx, func() {
			ready()
			time.AfterFunc(time.Second, func() { _ = startmem.ReleaseProgram() }) // after the first requests; it works without
		})
	})
}

// upNode starts the node in the background and prints its role.
func (u *upCall) upNode(ctx context.Context, cfg *config.Config, join *cli.TokenSource) error {
	c, paths := u.CLI, config.Paths(u.Paths)
	host := u.Paths.APIHost()
	status, err := cli.Status(ctx, host)
	switch {
	case err == nil && status.Guest != nil && cfg.JoinToken == "": // an ephemeral one
		return u.AlreadyGuest(ctx, status)
	case err == nil:
		return u.alreadyUp(ctx, cfg, join, status)
	case !errors.Is(err, ovnd.ErrNoNode):
		return err
	}
	if err := paths.ForgetLeft(); err != nil {
		return err
	}
	member, other := paths.HasSwarm() && !cfg.Ephemeral, paths.OtherMachine()
	if err = u.Start(ctx, cfg.JoinToken != "" && !member); startup.IsAddrInUse(err) {
		err = u.startOnLoopback(ctx, cfg, err)
	}
	if err != nil {
		return err
	}
	cli.NoteSharedStart(u.Paths)
	tellOwnNode(c, u.Paths)
	defer c.TellHealth(ctx, host)
	defer tellTUN(ctx, c, host)
	if warning := paths.CleanupWarning(cfg); warning != "" {
		fmt.Fprintln(c.Err, "WARNING:", warning)
	}
	if member {
		u.Reconnect(ctx, knownManager(paths, cfg))
	}
	if status, err = cli.Status(ctx, host); err != nil {
		return err
	}
	if !member && status.NodeID != "" {
		defer tellPublishing(c, cfg, status)
		return printNew(ctx, c, cfg, host)
	}
	if other == "" {
		tellUp(c, "up again", status)
	} else {
		tellUp(c, "up", status)
		fmt.Fprintf(c.Err, "WARNING: this node ran on machine %s before. If that machine uses the same home directory, give each machine a directory of its own with --state-dir.\n", other)
	}
	return checkSameSwarm(c, paths, cfg, join, status)
}

// alreadyUp is `up` for a node that runs.
func (u *upCall) alreadyUp(ctx context.Context, cfg *config.Config, join *cli.TokenSource, status types.Status) error {
	if err := cli.CheckNodeVersion(status.Version); err != nil {
		return err
	}
	c, paths := u.CLI, config.Paths(u.Paths)
	manager := knownManager(paths, cfg)
	u.Reconnect(ctx, manager)
	hasExpired := slices.ContainsFunc(status.Warnings, func(w types.Warning) bool { return w.Code == types.WarnCertificate })
	if manager != "" && hasExpired {
		if err := u.renewCertificate(ctx); err != nil {
			return err
		}
	}
	if manager != "" {
		status = u.AwaitManager(ctx, status)
	}
	tellUp(c, "already up", status)
	cli.PrintWarnings(c.Err, c.OwnWarnings(status.Warnings))
	u.TellIgnored()
	return checkSameSwarm(c, paths, cfg, join, status)
}

// renewCertificate passes the join token to a running member, which needs it if its certificate has expired.
func (u *upCall) renewCertificate(ctx context.Context) error {
	api, err := cli.NewClient(u.Paths.APIHost())
	if err != nil {
		return err
	}
	defer api.Close()
	if err := api.Reconnect(ctx, types.ReconnectRequest{JoinToken: u.Token}); err != nil {
		return errors.New(cli.WithoutDaemon(err))
	}
	return nil
}

// knownManager returns the address on the command line if it is that of a manager of the node's swarm.
func knownManager(paths config.Paths, cfg *config.Config) string {
	if cfg.JoinToken != "" && paths.Joined(cfg) {
		return cfg.JoinAddr
	}
	return ""
}

// printNew prints the role of a new node.
func printNew(ctx context.Context, c *cli.CLI, cfg *config.Config, host string) error {
	api, err := dockerapi.NewClient(host)
	if err != nil {
		return err
	}
	defer api.Close() //nolint:errcheck // nothing was written
	if cfg.JoinToken != "" {
		defer fmt.Fprintln(c.Out, dockerapi.ManagersMay)
		return dockerapi.PrintJoined(ctx, c.Out, api)
	}
	return dockerapi.PrintInitialized(ctx, c.Out, api, host)
}

// tellPublishing says that other machines reach the ports of a new node. Users of a laptop may not expect that.
func tellPublishing(c *cli.CLI, cfg *config.Config, s types.Status) {
	switch {
	case s.Addresses.MeshOnLoopback:
		fmt.Fprint(c.Out, "\nThis worker is behind NAT or a firewall, so it serves the routing mesh only on loopback. Ports in host mode and those of\n"+
			"containers are open to this machine's networks. The option --publish-addr chooses the addresses of both.\n")
	case len(cfg.PublishAddrs) == 0 && !s.Addresses.Advertise.IsLoopback():
		fmt.Fprintf(c.Out, "\nPublished ports, also those of Compose, are open to everybody in this machine's networks, such as a Wi-Fi. To keep them local:\n\n"+
			"    %s down && %[1]s up --publish-addr 127.0.0.1\n", c.Program())
	}
}

// tellTUN prints a warning if the node's tasks have no sandboxes, or its containers cannot run.
func tellTUN(ctx context.Context, c *cli.CLI, host string) {
	s, err := cli.Status(ctx, host)
	if err != nil {
		return
	}
	if !s.TUN.Sandboxes {
		fmt.Fprintf(c.Err, "\nThis node has no namespaces or TUN devices for tasks (%s).\nPrograms are ordinary processes: each listens on the port in its variable PORT and reaches networks through a proxy.\n", s.TUN.Reason)
	}
	switch {
	case s.TUN.NoContainers != "":
		fmt.Fprintf(c.Err, "Container images cannot run: %s.\n", s.TUN.NoContainers)
	case !s.TUN.Sandboxes && !s.TUN.SharedPIDs:
		fmt.Fprintln(c.Err, "Container images run as on other nodes.")
	}
}

// tellUp prints the state of a node that was there before this command.
func tellUp(c *cli.CLI, how string, s types.Status) {
	fmt.Fprintf(c.Out, "ovnd is %s: %s.\n", how, cli.Describe(s))
	if s.Error != "" {
		fmt.Fprintf(c.Err, "WARNING: %s\n", c.ForThisNode(cli.InOwnName(s.Error)))
	}
}

// checkSameSwarm returns an error if the running node is not in the swarm that cfg names.
// The error says how to move the node there. If cfg names none and the node has none,
// it prints how to start one.
func checkSameSwarm(c *cli.CLI, paths config.Paths, cfg *config.Config, f *cli.TokenSource, s types.Status) error {
	if cfg.JoinToken == "" && s.NodeID == "" && s.State != string(swarm.LocalNodeStateLocked) {
		fmt.Fprintf(c.Out, "To start one: %s swarm init\n", c.Program())
	}
	if cfg.JoinToken == "" || paths.Joined(cfg) {
		return nil
	}
	if s.Guest != nil {
		return fmt.Errorf("a guest runs in %s: give a node a directory of its own with --state-dir, or run \"%s down\" first", paths.StateDir, c.Program())
	}
	program, leave, token := c.Program(), "", " --token TOKEN"
	if f.Value == "" {
		token = " --token-file " + cli.ShellQuote(f.File)
	}
	if f.Value == "" && f.File == "" {
		token = "" // the environment has it
	}
	switch {
	case s.Role == string(swarm.NodeRoleManager):
		leave = "    " + program + " swarm leave --force    # gives up the swarm that it manages\n"
	case s.NodeID != "":
		leave = "    " + program + " swarm leave\n"
	}
	return fmt.Errorf("ovnd has not joined the swarm of %s. To join it:\n\n%s    %s swarm join%s %s",
		cfg.JoinAddr, leave, program, token, cfg.JoinAddr)
}
