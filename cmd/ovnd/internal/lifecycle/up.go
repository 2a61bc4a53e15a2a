package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// dnsPort is the default port of `up --dns`: port 53 needs root.
const dnsPort = 5353

// guestFlags are the flags that `up` has on every system.
type guestFlags struct {
	join                  cli.TokenSource
	hostname              string
	dns, proxy            string
	proxyNetworks         []string
	ephemeral, foreground bool
}

func (f *guestFlags) add(flags *pflag.FlagSet, joinUsage string) {
	f.join.Add(flags, "join", joinUsage, "join-token-file")
	flags.StringVar(&f.hostname, "hostname", "", "Name of the node (default the machine's host name, with a number if it has several nodes)")
	flags.StringVar(&f.dns, "dns", "", "Answer DNS queries of this machine for services and tasks at ADDR[:PORT] (default port 5353)")
	flags.StringVar(&f.proxy, "proxy", "", "Serve a SOCKS5 and HTTP proxy for this user's programs at ADDR[:PORT] (default port 1080), a PORT of localhost, or the path of a unix socket")
	flags.StringSliceVar(&f.proxyNetworks, "proxy-network", nil, "Network that the proxy connects to; repeat for more (default a guest's networks, or the only attachable one)")
	flags.BoolVar(&f.ephemeral, "ephemeral", false, "Leave the swarm and delete the state when the node stops")
	flags.BoolVar(&f.foreground, "foreground", false, "Stay in the foreground and log to standard error")
}

// proxyAddr returns the address of --proxy, or "" if there is none.
func (f *guestFlags) proxyAddr() (string, error) {
	if f.proxy == "" {
		if len(f.proxyNetworks) > 0 {
			return "", errors.New("--proxy-network needs --proxy")
		}
		return "", nil
	}
	addr, err := cli.ListenAddr(f.proxy)
	if err != nil {
		return "", fmt.Errorf("--proxy: %w", err)
	}
	return addr, nil
}

func withDNSPort(addr netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(addr.Addr(), cmp.Or(addr.Port(), dnsPort))
}

// An upCall is one call of `up`, for a node or a guest.
type upCall struct {
	c       *cli.CLI
	flags   *pflag.FlagSet
	given   []string      // see givenFlags
	sources optionSources // of the other options
	paths   statedir.Paths
	log     *slog.Logger // writes to standard error, which is the log file in the background
	token   string       // empty: the identity in the state directory
	manager string       // empty: the addresses that the node or guest knows

	proxy      types.ProxyRequest // of --proxy; Listen is empty without one
	emptyToken error              // see [cli.TokenSource.EmptyError]
}

// runE returns the body of `up`. It reads what is the same on every system, and calls up.
func (f *guestFlags) runE(c *cli.CLI, up func(context.Context, *upCall) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if cli.IsSSH(c.Host) {
			return c.NeedLocal("up")
		}
		u, err := f.newCall(c, cmd, args)
		if err != nil {
			return err
		}
		// A second signal ends the program at once.
		ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGINT, syscall.SIGTERM)
		context.AfterFunc(ctx, stop)
		defer stop()
		return up(ctx, u)
	}
}

func (f *guestFlags) newCall(c *cli.CLI, cmd *cobra.Command, args []string) (u *upCall, err error) {
	u = &upCall{c: c, flags: cmd.Flags(), given: givenFlags(cmd)}
	if len(args) > 0 {
		u.manager = args[0]
	}
	if u.paths, err = c.Paths(); err != nil {
		return nil, err
	}
	if u.sources, err = u.readOptions(); err != nil {
		return nil, err
	}
	var level slog.Level
	if err := level.UnmarshalText([]byte(c.LogLevel)); err != nil {
		return nil, u.sources.explain(fmt.Errorf(`--log-level: %q is not "debug", "info", "warn" or "error"`, c.LogLevel))
	}
	u.log = slog.New(slog.NewTextHandler(background.StandardError(u.paths), &slog.HandlerOptions{Level: level}))
	u.proxy.Listen, _ = f.proxyAddr() // the configuration reports an error
	u.proxy.Networks = f.proxyNetworks
	u.emptyToken = f.join.EmptyError()
	found, err := f.join.Read(c.In)
	u.token = found.Token
	u.manager = cmp.Or(u.manager, found.Manager)
	return u, err
}

// passedToken returns the token for a process with the same command line. A pasted command may have named
// the manager, which that command line then lacks.
func (u *upCall) passedToken() string {
	if u.token == "" || u.manager == "" || u.flags.NArg() > 0 {
		return u.token
	}
	return "--join " + u.token + " " + u.manager
}

// runHere runs a node or guest in this process, and remembers its options when it calls ready.
func (u *upCall) runHere(ctx context.Context, run func(ready func()) error) error {
	return background.Run(ctx, u.paths, cli.Describe, func(ready func()) error {
		return run(func() {
			if err := u.remember(u.given); err != nil {
				u.log.Warn("the options are not remembered", "error", err)
			}
			ready()
		})
	})
}

// start runs this command line in the background. If joining, it says when the manager takes long.
func (u *upCall) start(ctx context.Context, joining bool) error {
	if warning := background.LifetimeWarning(); warning != "" {
		fmt.Fprintln(u.c.Err, "WARNING:", warning)
	}
	start := func() error { return background.Start(ctx, u.c.Args, u.passedToken(), u.paths) }
	if joining {
		return u.c.WhileJoining(ctx, u.manager, start)
	}
	return start()
}

// givenFlags returns the names of the options on the command line, except those that
// only matter when a node joins.
func givenFlags(cmd *cobra.Command) (given []string) {
	cmd.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		if f.Changed && !strings.HasPrefix(f.Name, "join") {
			given = append(given, f.Name)
		}
	})
	return given
}

// reconnect passes the manager and --proxy of the command line, and the proxy of the environment, to a
// member or guest that runs already.
func (u *upCall) reconnect(ctx context.Context, manager string) {
	u.applyProxy(ctx)
	req := types.ReconnectRequest{
		Manager: manager,
		Proxy:   cmp.Or(os.Getenv("HTTPS_PROXY"), os.Getenv("https_proxy")),
		NoProxy: cmp.Or(os.Getenv("NO_PROXY"), os.Getenv("no_proxy")),
	}
	if req.Manager == "" && req.Proxy == "" {
		return
	}
	api, err := cli.NewClient(u.paths.APIHost())
	if err == nil {
		defer api.Close()
		err = api.Reconnect(ctx, req)
	}
	if err != nil {
		fmt.Fprintf(u.c.Err, "WARNING: the node keeps its manager's address and its proxy: %v. Run \"%s down\", then this command again.\n", err, u.c.Program())
	}
}

// awaitManager waits a moment for a node or guest that was given a manager's address: until it has tried
// that, its warnings are about the former one. It returns the new status, or else s.
func (u *upCall) awaitManager(ctx context.Context, s types.Status) types.Status {
	const (
		timeout  = 12 * time.Second // SwarmKit's agent pauses for up to 8 s between two attempts
		interval = 50 * time.Millisecond
	)
	isConnecting := func(w types.Warning) bool {
		return slices.Contains([]string{types.WarnNoManager, types.WarnNoPeers, types.WarnCertificate}, w.Code)
	}
	for end := time.Now().Add(timeout); slices.ContainsFunc(s.Warnings, isConnecting) && time.Now().Before(end); {
		time.Sleep(interval)
		now, err := background.Status(ctx, u.paths)
		if err != nil {
			break // the next command reports it
		}
		s = now
	}
	return s
}
