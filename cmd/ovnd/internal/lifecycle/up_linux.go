package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/docker/cli/opts"
	"github.com/moby/moby/api/types/swarm"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/util/startmem"
	"github.com/ovnd/ovnd/node"
)

// upFlags are the flags of `up`.
type upFlags struct {
	guestFlags
	imageDir                    string
	restore                     restoreFlags
	advertise, listen, dataPath string
	dataPathPort                uint16
	availability                string
	pools                       []string
	poolMask                    uint32
	labels                      opts.ListOpts
	metrics                     string
	noPortMapping, private      bool
	noRemoteAccess              bool
	workers                     string
	noFlowLog, noIPv6           bool
	flowRetention               string
	seal                        string
	hostLoopback, noRelay       bool
	tun                         string
	services                    []string
	publish                     []string
	images                      string
	mirrors, insecure           []string
	resources                   []string
	test                        model.TestRun
}

// NewUpCommand returns `up`.
func NewUpCommand(c *cli.CLI) *cobra.Command {
	f := upFlags{labels: opts.NewListOpts(opts.ValidateLabel)}
	cmd := &cobra.Command{
		Use:   "up [OPTIONS] [HOST:PORT]",
		Short: "Start a node, with a new swarm or in an existing one, or a guest",
		// Other programs call it so.
		SuggestFor: []string{"start", "init", "join"},
		Long: `Start a node in the background and return when it is ready. A node that was in
a swarm returns to it. A new node, and one that has left its swarm, starts a
swarm, or joins the one of the manager at HOST:PORT with a join token.

With an invitation (see "ovnd invite create") the machine becomes a guest: it uses
the invitation's networks and runs no tasks. HOST:PORT overrides the addresses in
the invitation. Later a plain "ovnd up" reconnects, and a new invitation replaces the old.

Each option can also come from the environment, as OVND_ADVERTISE_ADDR, or from a
file: see "ovnd config init". For its next start the node remembers --hostname,
--label, --dns, --proxy, --proxy-network, --metrics, --host-loopback, --seal,
--no-ipv6, --no-relay, --no-remote-access, --no-flow-log, --flow-retention,
--no-port-mapping, --publish-addr, --image-dir, --registry-mirror, --workers
and --insecure-registry; an empty value clears one. A running node applies
--ipv6 and --no-ipv6 at once, and its tasks go on.`,
		Example: `  ovnd up
  ovnd up --join SWMTKN-1-... 192.0.2.11:2377
  ovnd up --join OVNDINV-1-...
  ovnd up --join-token-file ~/token 192.0.2.11:2377
  ovnd up --state-dir ~/n2 --advertise-addr 127.0.0.3 --join SWMTKN-1-... 127.0.0.2:2377`,
		Args: func(cmd *cobra.Command, args []string) error { return f.args(c, cmd, args) },
		RunE: f.runE(c, f.up),
	}
	f.add(cmd)
	return cmd
}

// up is `up` on Linux.
func (f *upFlags) up(ctx context.Context, u *upCall) error {
	cfg, err := f.config(u)
	if err != nil {
		return u.sources.explain(err)
	}
	if f.private {
		err = makePrivate(&cfg, u.paths)
	} else if u.emptyToken != nil && f.needsToken(u) {
		err = u.emptyToken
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
	if err := f.restore.run(ctx, u, &cfg, f.foreground); err != nil {
		return err
	}
	if err := u.applyIPv6(ctx, &cfg, f.foreground); err != nil {
		return err
	}
	switch {
	case f.foreground:
		return u.runNode(ctx, cfg)
	case isGuest:
		return u.upGuest(ctx)
	}
	return u.upNode(ctx, &cfg, &f.join)
}

// needsToken reports whether a call without a token would start a new swarm, or names a manager to join.
func (f *upFlags) needsToken(u *upCall) bool {
	if u.manager != "" {
		return f.ephemeral || !hasGuest(u.paths)
	}
	if _, running := u.paths.Running(); running || f.restore.file != "" || os.Getenv(background.OutsideEnv) != "" {
		return false
	}
	if f.ephemeral {
		return true
	}
	return !hasGuest(u.paths) && !node.Paths(u.paths).HasSwarm()
}

// args accepts a manager's address only with a token or for a guest, and requires the address
// with a join token. A node that is in a swarm needs no token: one in the environment was for
// another node.
func (f *upFlags) args(c *cli.CLI, cmd *cobra.Command, args []string) error {
	paths, err := c.Paths()
	member, wasGuest := err == nil && node.Paths(paths).HasSwarm(), err == nil && hasGuest(paths)
	found := f.join.Peek()
	given, invited := f.join.Given(), guest.IsToken(found.Token)
	inEnv := given && f.join.Value == "" && f.join.File == ""
	hasToken := given || wasGuest || f.join.EmptyError() != nil
	switch {
	case len(args) > 0 && hasToken:
		return cli.OneArg(cmd, args)
	case len(args) == 1:
		return fmt.Errorf("the manager at %s wants a join token: give it with --join, --join-token-file or %s (\"ovnd swarm join-token worker\" prints one there)", args[0], tokenarg.Env)
	case len(args) > 0:
		return cli.NoArgs(cmd, args)
	case inEnv && (member && (!invited || !f.ephemeral) || wasGuest && !invited):
		return os.Unsetenv(tokenarg.Env)
	case found.Token == "" || invited || found.Manager != "" || f.join.File != "": // checked when the token is read
		return nil
	case inEnv:
		return errNoManager
	}
	return errNoAddress
}

func (f *upFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	f.guestFlags.add(flags, "Join the swarm of the manager at HOST:PORT with this token, or as a guest with this invitation")
	f.restore.add(flags)
	addAddressFlags(flags, &f.advertise, &f.listen, &f.dataPath)
	flags.Uint16Var(&f.dataPathPort, "data-path-port", 0, "UDP port of the data path, for a new swarm (1024 - 49151, default 4789)")
	addPoolFlags(flags, &f.pools, &f.poolMask)
	flags.StringVar(&f.availability, "availability", "active", `Availability of the node ("active", "pause", "drain")`)
	flags.Var(&f.labels, "label", "Set metadata on the node, as engine.labels")
	flags.StringVar(&f.metrics, "metrics", "", "Serve metrics for Prometheus at a PORT of 127.0.0.1, or at another loopback ADDR[:PORT] (default port 9323)")
	flags.BoolVar(&f.hostLoopback, "host-loopback", false, "Let tasks reach this machine's 127.0.0.1, at the address of their gateway")
	addIPv6Flags(flags, &f.noIPv6)
	flags.BoolVar(&f.noPortMapping, "no-port-mapping", false, "Do not ask the router to map a port to this node (PCP, NAT-PMP, UPnP)")
	flags.StringVar(&f.seal, "seal", "", `Seal (encrypt) the packets of plain networks to other nodes unless both addresses are private ("public", the default), always ("all"), or only through NAT ("none")`)
	flags.BoolVar(&f.noRelay, "no-relay", false, "Do not forward packets between nodes behind NAT that do not reach each other")
	flags.BoolVar(&f.noRemoteAccess, "no-remote-access", false, "Refuse exec, logs, top, capture, check, flows and backups from managers on other nodes")
	flags.StringVar(&f.workers, "workers", "", "The `number` of threads that forward packets (default by CPUs and memory)")
	flags.BoolVar(&f.noFlowLog, "no-flow-log", false, `Do not log who talks to whom (see "ovnd flows")`)
	flags.StringVar(&f.flowRetention, "flow-retention", "", "How long the flow log is kept, such as 12h or 90d (default 30d)")
	flags.StringSliceVar(&f.services, "service", nil, "Make an application that runs beside this node or guest an instance of service NAME, or NAME=PORT if it listens on another port (see \"service create --sidecar\")")
	flags.StringSliceVar(&f.publish, "publish-addr", nil, "Address of this machine on which published ports listen; repeat for more (default all addresses)")
	flags.StringVar(&f.tun, "tun", node.TUNAuto, `If namespaces or TUN devices are missing, run tasks as ordinary processes ("auto") or refuse to start ("require"); "never" always runs ordinary processes`)
	flags.StringVar(&f.imageDir, "image-dir", "", "Directory on a local disk for container images and the files of containers, if the state directory is on NFS (default the state directory)")
	flags.StringVar(&f.images, "images", node.ImagesFirst, `Meaning of a name that both a registry's image and a program of this machine have: the image ("images-first") or the program ("programs-first"); for managers`)
	flags.StringSliceVar(&f.mirrors, "registry-mirror", nil, "Registry to ask for Docker Hub's images first; repeat for more")
	flags.StringSliceVar(&f.insecure, "insecure-registry", nil, "Registry that the node may use without TLS: HOST[:PORT] or an address range; repeat for more (loopback addresses are always allowed)")
	flags.StringSliceVar(&f.resources, "node-generic-resource", nil, "Resource that services can reserve: NAME=COUNT, or NAME=ID for each one; repeat for more")
	flags.StringVar(&f.test.ImageCache, testCacheFlag, "", `Image cache of a node of "ovnd test"`)
	flags.Uint16Var(&f.test.GossipPort, "test-gossip-port", 0, `Gossip port of a node of "ovnd test"`)
	flags.Func("test-egress", `The --egress of "ovnd test"`, func(list string) error {
		f.test.Egress = &list
		return nil
	})
	flags.BoolVar(&f.private, privateFlag, false, `Listen on loopback alone, as the node that "ovnd compose" starts`)
	for _, name := range []string{privateFlag, testCacheFlag, "test-gossip-port", "test-egress"} {
		flags.Lookup(name).Hidden = true
	}
	cli.CompleteValues(cmd, "availability", "active", "pause", "drain")
	cli.CompleteValues(cmd, "images", node.ImagesFirst, node.ProgramsFirst)
	cli.CompleteValues(cmd, "seal", "public", "all", "none")
	cli.CompleteValues(cmd, "tun", node.TUNAuto, node.TUNRequire, node.TUNNever)
}

func (f *upFlags) config(u *upCall) (cfg node.Config, err error) {
	cfg = node.Config{
		JoinToken:      u.token,
		JoinAddr:       u.manager,
		Ephemeral:      f.ephemeral,
		Hostname:       f.hostname,
		DataPathPort:   f.dataPathPort,
		Availability:   swarm.NodeAvailability(f.availability),
		SubnetSize:     f.poolMask,
		HostLoopback:   f.hostLoopback,
		NoIPv6:         f.noIPv6,
		Seal:           f.seal,
		NoRelay:        f.noRelay,
		NoRemoteAccess: f.noRemoteAccess,
		NoFlowLog:      f.noFlowLog,
		NoPortMapping:  f.noPortMapping,
		TUN:            f.tun,
		Images:         f.images,
		ProxyNetworks:  f.proxyNetworks,
		Resources:      f.resources,
		Test:           f.test,
		Log:            u.log,
	}
	if _, err = directory.ParseSealMode(f.seal); err != nil {
		return cfg, fmt.Errorf("--seal %w", err)
	}
	if cfg.FlowRetention, err = parseRetention(f.flowRetention); err != nil {
		return cfg, err
	}
	if cfg.Workers, err = strconv.Atoi(cmp.Or(f.workers, "0")); err != nil || cfg.Workers < 0 || cfg.Workers > 16 {
		return cfg, fmt.Errorf("--workers %s: want 1 to 16, or 0 to let the node choose", f.workers)
	}
	if cfg.ProxyAddr, err = f.proxyAddr(); err != nil {
		return cfg, err
	}
	if cfg.Services, err = parseSidecars(f.services); err != nil {
		return cfg, err
	}
	if labels := f.labels.GetSlice(); len(labels) > 0 {
		cfg.Labels = opts.ConvertKVStringsToMap(labels)
	}
	if cfg.StateDir, err = chosenStateDir(u.c); err != nil {
		return cfg, err
	}
	if f.imageDir != "" {
		if cfg.ImageDir, err = filepath.Abs(f.imageDir); err != nil {
			return cfg, fmt.Errorf("--image-dir: %w", err)
		}
	}
	if cfg.DefaultAddrPool, err = parsePools(f.pools); err != nil {
		return cfg, err
	}
	if cfg.Registries, err = image.ParseRegistries(f.mirrors, f.insecure); err != nil {
		return cfg, err
	}
	for _, s := range f.publish {
		addr, err := netip.ParseAddr(s)
		if err != nil {
			return cfg, fmt.Errorf("--publish-addr: %q is not an IP address", s)
		}
		cfg.PublishAddrs = append(cfg.PublishAddrs, addr)
	}
	return cfg, f.addresses(&cfg)
}

// parseRetention returns 0 for an empty text.
func parseRetention(text string) (time.Duration, error) {
	d, ok := cli.ParseDuration(text)
	tooShort := text != "" && d < time.Hour
	if !ok || tooShort {
		return 0, fmt.Errorf("--flow-retention: %q: want an hour or more, such as 12h or 90d; --no-flow-log switches the log off", text)
	}
	return d, nil
}

func (f *upFlags) addresses(cfg *node.Config) (err error) {
	if name, port, ok := node.SplitHostName(f.advertise); ok {
		cfg.AdvertiseName, cfg.AdvertiseAddr = name, netip.AddrPortFrom(netip.Addr{}, port)
	} else if f.advertise != "" {
		if cfg.AdvertiseAddr, err = parseNodeAddr("--advertise-addr", f.advertise); err != nil {
			return err
		}
		cfg.AdvertiseInterface = !node.IsAddress(f.advertise)
	}
	if f.listen != "" {
		if cfg.ListenAddr, err = parseNodeAddr("--listen-addr", f.listen); err != nil {
			return err
		}
	}
	if f.dataPath != "" {
		addr, err := parseNodeAddr("--data-path-addr", f.dataPath)
		if err != nil {
			return err
		}
		if addr.Port() != 0 {
			return fmt.Errorf("--data-path-addr: %q has a port: --data-path-port sets it", f.dataPath)
		}
		cfg.DataPathAddr = addr.Addr()
	}
	if cfg.MetricsAddr, err = metricsAddr(f.metrics); err != nil {
		return err
	}
	if f.dns != "" {
		addr, err := parseNodeAddr("--dns", f.dns)
		if err != nil {
			return err
		}
		cfg.DNSAddr = withDNSPort(addr)
	}
	return nil
}

// runNode runs the node in this process.
func (u *upCall) runNode(ctx context.Context, cfg node.Config) error {
	if tokenarg.TakeEnv(background.OutsideEnv) != "" {
		cfg.JoinAddr, cfg.JoinToken = "", ""
		u.token = ""
	}
	var n *node.Node
	restart := background.Restarter(u.passedToken())
	cfg.Moved = func() error {
		if switched := n.IPv6() == cfg.NoIPv6; switched {
			return restart(background.IPv6Flag(n.IPv6()))
		}
		return restart()
	}
	return u.runHere(ctx, func(ready func()) (err error) {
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
func (u *upCall) upNode(ctx context.Context, cfg *node.Config, join *cli.TokenSource) error {
	c, paths := u.c, node.Paths(u.paths)
	host := u.paths.APIHost()
	status, err := cli.Status(ctx, host)
	switch {
	case err == nil && status.Guest != nil && cfg.JoinToken == "": // an ephemeral one
		return u.alreadyGuest(ctx, status)
	case err == nil:
		return u.alreadyUp(ctx, cfg, join, status)
	case !errors.Is(err, ovnd.ErrNoNode):
		return err
	}
	if err := paths.ForgetLeft(); err != nil {
		return err
	}
	member, other := paths.HasSwarm() && !cfg.Ephemeral, paths.OtherMachine()
	if err := u.start(ctx, cfg.JoinToken != "" && !member); err != nil {
		return err
	}
	defer c.TellHealth(ctx, host)
	defer tellTUN(ctx, c, host)
	if warning := paths.CleanupWarning(cfg); warning != "" {
		fmt.Fprintln(c.Err, "WARNING:", warning)
	}
	if member {
		u.reconnect(ctx, knownManager(paths, cfg))
	}
	if status, err = cli.Status(ctx, host); err != nil {
		return err
	}
	if !member && status.NodeID != "" {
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
func (u *upCall) alreadyUp(ctx context.Context, cfg *node.Config, join *cli.TokenSource, status types.Status) error {
	c, paths := u.c, node.Paths(u.paths)
	manager := knownManager(paths, cfg)
	u.reconnect(ctx, manager)
	hasExpired := slices.ContainsFunc(status.Warnings, func(w types.Warning) bool { return w.Code == types.WarnCertificate })
	if manager != "" && hasExpired {
		if err := u.renewCertificate(ctx); err != nil {
			return err
		}
	}
	if manager != "" {
		status = u.awaitManager(ctx, status)
	}
	tellUp(c, "already up", status)
	cli.PrintWarnings(c.Err, c.OwnWarnings(status.Warnings))
	u.tellIgnored()
	return checkSameSwarm(c, paths, cfg, join, status)
}

// renewCertificate passes the join token to a running member, which needs it if its certificate has expired.
func (u *upCall) renewCertificate(ctx context.Context) error {
	api, err := cli.NewClient(u.paths.APIHost())
	if err != nil {
		return err
	}
	defer api.Close()
	if err := api.Reconnect(ctx, types.ReconnectRequest{JoinToken: u.token}); err != nil {
		return errors.New(cli.WithoutDaemon(err))
	}
	return nil
}

// knownManager returns the address on the command line if it is that of a manager of the node's swarm.
func knownManager(paths node.Paths, cfg *node.Config) string {
	if cfg.JoinToken != "" && paths.Joined(cfg) {
		return cfg.JoinAddr
	}
	return ""
}

// printNew prints the role of a new node.
func printNew(ctx context.Context, c *cli.CLI, cfg *node.Config, host string) error {
	api, err := cli.NewDockerClient(host)
	if err != nil {
		return err
	}
	defer api.Close() //nolint:errcheck // nothing was written
	if cfg.JoinToken != "" {
		defer fmt.Fprintln(c.Out, cli.ManagersMay)
		return cli.PrintJoined(ctx, c.Out, api)
	}
	return cli.PrintInitialized(ctx, c.Out, api, host)
}

// tellTUN prints a warning if the node's tasks have no sandboxes.
func tellTUN(ctx context.Context, c *cli.CLI, host string) {
	s, err := cli.Status(ctx, host)
	if err != nil || s.TUN.Sandboxes {
		return
	}
	fmt.Fprintf(c.Err, "\nThis node has no namespaces or TUN devices for tasks (%s).\nPrograms are ordinary processes: each listens on the port in its variable PORT and reaches networks through a proxy.\n", s.TUN.Reason)
	if s.TUN.NoContainers == "" {
		fmt.Fprintln(c.Err, "Container images run as on other nodes.")
	} else {
		fmt.Fprintf(c.Err, "Container images cannot run: %s\n", s.TUN.NoContainers)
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
func checkSameSwarm(c *cli.CLI, paths node.Paths, cfg *node.Config, f *cli.TokenSource, s types.Status) error {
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
