package startup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"net/url"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/net/http/httpproxy"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/host/envproxy"
)

// dnsPort is the default port of `up --dns`: port 53 needs root.
const dnsPort = 5353

// NoVariable ends the help text of a flag that cannot come from the environment.
const NoVariable = " (no variable)"

// Flags are the flags that `up` has for a node and for a guest.
type Flags struct {
	Join                  cli.TokenSource
	Hostname, DNS         string
	ProxyNetworks         []string
	Ephemeral, Foreground bool
	CheckOnly             bool // see [background.CheckFlag]

	proxy, logFormat string
	sidecar          sidecarFlags
}

// Add declares the flags.
func (f *Flags) Add(flags *pflag.FlagSet, joinUsage string) {
	f.Join.Add(flags, "join", joinUsage+" (env "+tokenarg.Env+")", "join-token-file")
	flags.StringVar(&f.Hostname, "hostname", "", "Name of the node (default the machine's host name, with a number if it has several nodes)")
	Declare(flags, flags.StringVar, &f.DNS, "dns", "", "Answer DNS queries of this machine for services and tasks at ADDR[:PORT] (default port 5353)", Remembered)
	Declare(flags, flags.StringVar, &f.proxy, "proxy", "", "Serve a SOCKS5 and HTTP proxy for this user's programs at ADDR[:PORT] (default port 1080), a PORT of localhost, or the path of a unix socket", Remembered)
	Declare(flags, flags.StringSliceVar, &f.ProxyNetworks, "proxy-network", nil, "Network that the proxy connects to; repeat for more (default a guest's networks, or the only attachable one)", Remembered)
	flags.BoolVar(&f.Ephemeral, "ephemeral", false, "Leave the swarm and delete the state when the node stops")
	flags.BoolVar(&f.Foreground, "foreground", false, "Stay in the foreground and log to standard error"+NoVariable)
	flags.StringVar(&f.logFormat, "log-format", "text", `Format of the log ("text", "json")`)
	flags.BoolVar(&f.CheckOnly, background.CheckFlag, false, "Only check that this command line can replace the running node")
	flags.Lookup(background.CheckFlag).Hidden = true
	f.sidecar.add(flags)
}

// ProxyAddr returns the address of --proxy, or "" if there is none.
func (f *Flags) ProxyAddr() (string, error) {
	if f.proxy == "" {
		if len(f.ProxyNetworks) > 0 {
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

// WithDNSPort adds the default port to an address of --dns that has none.
func WithDNSPort(addr netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(addr.Addr(), cmp.Or(addr.Port(), dnsPort))
}

// A Call is one call of `up`, for a node or a guest.
type Call struct {
	CLI     *cli.CLI
	Flags   *pflag.FlagSet
	Given   []string // see givenFlags
	Sources Sources  // of the other options
	Paths   statedir.Paths
	Log     *slog.Logger // writes to standard error, which is the log file in the background
	Token   string       // empty: the identity in the state directory
	Manager string       // empty: the addresses that the node or guest knows

	proxy        types.ProxyRequest // of --proxy; Listen is empty without one
	EmptyToken   error              // see [cli.TokenSource.EmptyError]
	managerGiven bool               // by an argument or a variable, and not beside the token
	skipped      []string           // options of the environment or the file that this program lacks
	logsJSON     bool

	Services   map[string]uint16
	Sidecar    sidecar.Options
	probesAddr string // empty: none
}

// RunE returns the body of `up`. It reads what is the same for a node and a guest, and calls up.
func (f *Flags) RunE(c *cli.CLI, up func(context.Context, *Call) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) (err error) {
		if cli.IsSSH(c.Host) {
			return c.NeedLocal("up")
		}
		pause := background.PauseAfterFailure()
		defer func() {
			if err != nil && f.Foreground && !f.CheckOnly {
				pause(err)
			}
		}()
		if f.CheckOnly || os.Getenv(background.ReadyEnv) != "" {
			cli.ForgetJobName() // another command has chosen the directory, perhaps in an earlier job
		}
		u, err := f.newCall(c, cmd, args, true)
		if err != nil {
			return err
		}
		if f.CheckOnly {
			return u.checkStart(cmd.Context(), up)
		}
		// A second signal ends the program at once.
		ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGINT, syscall.SIGTERM)
		context.AfterFunc(ctx, stop)
		defer stop()
		// SIGHUP is no second signal, because some supervisors send it right after SIGTERM. nohup has it ignored.
		if !signal.Ignored(syscall.SIGHUP) {
			ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
			defer stop()
		}
		isLastingNode := !f.Ephemeral && !guest.IsToken(u.Token) && !HasGuest(u.Paths) && !u.Flags.Changed(PrivateFlag)
		if f.Foreground {
			cli.ForgetJobName() // a restart stays in this directory
		}
		if f.Foreground && cli.IsJob() && !isLastingNode {
			return u.runForJob(ctx, up)
		}
		return up(ctx, u)
	}
}

// WithAddrEnv returns the arguments of `up`. Without arguments, it returns the address in OVND_JOIN_ADDR.
func WithAddrEnv(args []string) []string {
	if addr := strings.TrimSpace(os.Getenv(tokenarg.AddrEnv)); len(args) == 0 && addr != "" {
		return []string{addr}
	}
	return args
}

// NewCall reads the options from all their sources, and the token.
func (f *Flags) NewCall(c *cli.CLI, cmd *cobra.Command, args []string) (*Call, error) {
	return f.newCall(c, cmd, args, false)
}

// newCall is NewCall. If the call starts a daemon, it also chooses the directory of a CI job.
func (f *Flags) newCall(c *cli.CLI, cmd *cobra.Command, args []string, starts bool) (u *Call, err error) {
	u = &Call{CLI: c, Flags: cmd.Flags(), Given: givenFlags(cmd), Sources: Sources{}}
	if args = WithAddrEnv(args); len(args) > 0 {
		u.Manager, u.managerGiven = args[0], true
	}
	if u.Paths, err = c.Paths(); err != nil {
		return nil, err
	}
	if err = u.readOptions(); err == nil && starts {
		err = u.chooseJobDir(f)
	}
	if err != nil {
		return nil, err
	}
	if err := statedir.CheckVersion(u.Paths.StateDir); err != nil { // before its files are read
		return nil, err
	}
	if err := u.recallOptions(); err != nil {
		return nil, err
	}
	if err := cmp.Or(u.openLog(f.logFormat), f.sidecar.read(u)); err != nil {
		return nil, u.Sources.Explain(err)
	}
	if len(u.skipped) > 0 {
		u.Log.Warn("ignoring options that need the full program on Linux", "options", u.skipped)
	}
	if u.Paths.Tighten() {
		u.Log.Info("the state directory was open to other users, for example because of a pod's fsGroup: its mode was reset to 0700", "directory", u.Paths.StateDir)
	}
	if c.StateDirOrEnv() == "" && u.Paths.StateDir == statedir.TemporaryDefault() && !f.Ephemeral {
		u.warnOfHome(f.Foreground)
	}
	u.proxy.Listen, _ = f.ProxyAddr() // the configuration reports an error
	u.proxy.Networks = f.ProxyNetworks
	u.EmptyToken = f.Join.EmptyError()
	found, err := f.Join.Read(c.In)
	if founder := u.Flags.Lookup(FounderFlag); founder != nil && founder.Value.String() != "" {
		err = nil // the file may come later
	}
	u.Token, u.Manager = found.Token, cmp.Or(u.Manager, found.Manager)
	if path := f.Join.Path(); path != "" && guest.IsToken(u.Token) {
		u.Sidecar.TokenFile = &sidecar.TokenFile{Path: path, Read: func() (sidecar.Invitation, bool) { return u.readInvitation(path) }}
	}
	if f.Ephemeral {
		atomicfile.SkipSyncs(u.Paths.StateDir)
	}
	if f.Ephemeral && guest.IsToken(u.Token) {
		u.useFallbackDir()
	}
	return u, err
}

// warnOfHome says that the state is in a temporary directory.
func (u *Call) warnOfHome(inLog bool) {
	if inLog {
		u.Log.Warn("HOME is not a writable directory, so the state is in a temporary one", "directory", u.Paths.StateDir)
	} else {
		u.CLI.Warn([]string{"HOME is not a writable directory, so the state is in " + u.Paths.StateDir + ", which a reboot may delete. OVND_STATE_DIR chooses another directory."})
	}
}

// readInvitation is [sidecar.TokenFile.Read].
func (u *Call) readInvitation(path string) (inv sidecar.Invitation, ok bool) {
	found, err := cli.ReadTokenFile(path)
	if u.managerGiven {
		found.Manager = u.Manager
	}
	if inv.Token = found.Token; found.Manager != "" {
		inv.Managers = []string{found.Manager}
	}
	return inv, err == nil && found.Complete && guest.IsToken(found.Token)
}

// useFallbackDir gives an ephemeral guest another directory if it cannot use the state directory.
func (u *Call) useFallbackDir() {
	paths, reason := u.Paths.OrFallback()
	if reason != nil {
		u.Log.Info("the state directory cannot be used, and an ephemeral guest needs none", "directory", paths.StateDir, "error", reason)
		u.Paths, u.CLI.StateDir = paths, paths.StateDir
	}
}

// PassedToken returns the token for a child process with the same command line. If the user has pasted a whole join
// command as the token, the manager's address is not among the arguments, so the result includes that address.
func (u *Call) PassedToken() string {
	if u.Token == "" || u.Manager == "" || u.managerGiven {
		return u.Token
	}
	return "--join " + u.Token + " " + u.Manager
}

// Start runs this command line in the background. If joining, it says when the manager takes long.
func (u *Call) Start(ctx context.Context, joining bool) error {
	if warning := background.LifetimeWarning(); warning != "" {
		fmt.Fprintln(u.CLI.Err, "WARNING:", warning)
	}
	ephemeral, _ := u.Flags.GetBool("ephemeral") // the flag exists
	isShared := !ephemeral && u.CLI.StateDirOrEnv() == ""
	start := func() error {
		err := background.Start(ctx, u.CLI.Args, cli.DaemonEnv(isShared), u.PassedToken(), u.Paths)
		if IsAddrInUse(err) {
			return fmt.Errorf("%w%s", err, cli.OtherJobs(u.Paths))
		}
		return err
	}
	if joining {
		return u.CLI.WhileJoining(ctx, u.Manager, start)
	}
	return start()
}

// IsAddrInUse reports whether an error of [Call.Start], which is only a text, is about a port that another process has.
func IsAddrInUse(err error) bool { return err != nil && strings.Contains(err.Error(), " in use") }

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

// Reconnect passes the manager and --proxy of the command line, and the proxy of the environment, to a
// member or guest that runs already.
func (u *Call) Reconnect(ctx context.Context, manager string) {
	u.applyProxy(ctx)
	before, _ := background.Status(ctx, u.Paths) // the request below reports an error
	req := types.ReconnectRequest{Manager: manager}
	if shell, isOwn := shellProxies(); !isOwn && (shell.HTTPS != "" || shell.HTTP != "" || before.UpstreamProxy != "") {
		req.Upstream, req.Proxy, req.NoProxy = &shell, shell.HTTPS, shell.NoProxy
	}
	if req == (types.ReconnectRequest{}) {
		return
	}
	api, err := cli.NewClient(u.Paths.APIHost())
	if err == nil {
		defer api.Close()
		err = api.Reconnect(ctx, req)
	}
	switch {
	case err != nil:
		fmt.Fprintf(u.CLI.Err, "WARNING: the node keeps its manager's address and its proxy: %v. Run \"%s down\", then this command again.\n", err, u.CLI.Program())
	case before.UpstreamProxy != "" && req.Upstream != nil && envproxy.Current() == "":
		fmt.Fprintf(u.CLI.Err, "Pulls and builds no longer use the proxy %s, because this shell has no HTTPS_PROXY.\n", before.UpstreamProxy)
	}
}

// shellProxies returns the proxies of the environment. isOwn reports that they are those of `ovnd env`, which cannot
// be the node's way out.
func shellProxies() (shell types.UpstreamProxy, isOwn bool) {
	env := httpproxy.FromEnvironment()
	proxy, err := url.Parse(env.HTTPSProxy)
	return types.UpstreamProxy{HTTP: env.HTTPProxy, HTTPS: env.HTTPSProxy, NoProxy: env.NoProxy}, err == nil && sessions.IsOwnProxy(proxy)
}

// AwaitManager waits a moment for a node or guest that was given a manager's address: until it has tried
// that, its warnings are about the former one. It returns the new status, or else s.
func (u *Call) AwaitManager(ctx context.Context, s types.Status) types.Status {
	const (
		// SwarmKit's agent pauses for up to 8 s before each attempt, and chooses the addresses before the pause.
		// So only its second attempt may have the new one.
		timeout  = 20 * time.Second
		interval = 50 * time.Millisecond
	)
	isConnecting := func(w types.Warning) bool {
		return slices.Contains([]string{types.WarnNoManager, types.WarnNoPeers, types.WarnCertificate}, w.Code)
	}
	for end := time.Now().Add(timeout); slices.ContainsFunc(s.Warnings, isConnecting) && time.Now().Before(end); {
		time.Sleep(interval)
		now, err := background.Status(ctx, u.Paths)
		if err != nil {
			break // the next command reports it
		}
		s = now
	}
	return s
}
