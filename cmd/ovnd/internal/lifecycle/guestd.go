package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/buildinfo"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/daemon"
)

func NewGuestUpCommand(c *cli.CLI) *cobra.Command {
	var f guestFlags
	cmd := &cobra.Command{
		Use:        "up [OPTIONS] [HOST:PORT]",
		Short:      "Join a swarm's networks as a guest",
		SuggestFor: []string{"start", "init", "join"},
		Long: `Start a guest in the background and return when it is ready. The first start needs an
invitation, which "ovnd invite create" prints on a manager. HOST:PORT overrides the
addresses in it. Later "ovnd up" alone returns, and a new invitation replaces the old.

Each option can also come from the environment, as OVND_PROXY, or from a file: see
"ovnd config init". The guest remembers --hostname, --dns and --proxy; an empty value
forgets.`,
		Example: `  ovnd up --join OVNDINV-1-...
  ovnd up --join-token-file invitation.txt --proxy 1080 swarm.example.com`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 {
				return cli.UsageError(cmd, "requires at most 1 argument", "Run")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error { return f.up(cmd, c, args) },
	}
	f.add(cmd.Flags(), "Join as a guest with this invitation")
	return cmd
}

func (f *guestFlags) up(cmd *cobra.Command, c *cli.CLI, args []string) error {
	if cli.IsSSH(c.Host) {
		return c.NeedLocal("up")
	}
	given := givenFlags(cmd)
	sources, err := readOptions(cmd.Flags(), c)
	if err != nil {
		return err
	}
	cfg, err := f.guestConfig(c, args)
	if err != nil {
		return sources.explain(err)
	}
	// A second signal ends the program at once.
	ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGINT, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	defer stop()
	if !f.foreground {
		start := guestStart{token: cfg.Token, given: given, stop: func(ctx context.Context, host string) error { return stopGuest(ctx, c, host) }}
		if len(args) > 0 {
			start.manager = args[0]
		}
		return upGuest(ctx, c, start)
	}
	return background.Run(func(ready func()) error {
		return daemon.Run(ctx, cfg, func(types.Status) {
			if err := remember(c, cmd.Flags(), given); err != nil {
				cfg.Log.Warn("the options are not remembered", "error", err)
			}
			ready()
		})
	})
}

func (f *guestFlags) guestConfig(c *cli.CLI, managers []string) (cfg daemon.Config, err error) {
	paths, err := c.Paths()
	if err != nil {
		return cfg, err
	}
	cfg = daemon.Config{StateDir: paths.StateDir, Managers: managers, Ephemeral: f.ephemeral, Hostname: f.hostname, ProxyNetworks: f.proxyNetworks}
	cfg.Version, _, _ = buildinfo.Read()
	if cfg.Token, err = f.join.Read(c.In); err != nil {
		return cfg, err
	}
	_, running := paths.Running()
	if !guest.IsToken(cfg.Token) && (cfg.Token != "" || !running && (f.ephemeral || !hasGuest(paths))) {
		return cfg, errors.New(`a node needs Linux: here "ovnd up --join OVNDINV-..." joins as a guest, with an invitation that "ovnd invite create" prints on a manager`)
	}
	if cfg.ProxyAddr, err = f.proxyAddr(); err != nil {
		return cfg, err
	}
	if cfg.DNSAddr, err = f.dnsAddr(); err != nil {
		return cfg, err
	}
	cfg.Log, err = newLogger(c)
	return cfg, err
}

// dnsAddr returns the address of --dns, or the zero value if there is none.
func (f *guestFlags) dnsAddr() (netip.AddrPort, error) {
	if f.dns == "" {
		return netip.AddrPort{}, nil
	}
	if addr, err := netip.ParseAddr(f.dns); err == nil {
		return netip.AddrPortFrom(addr, dnsPort), nil
	}
	at, err := netip.ParseAddrPort(f.dns)
	if err != nil {
		return at, fmt.Errorf("--dns: %q: want ADDR or ADDR:PORT, such as 127.0.0.1:%d", f.dns, dnsPort)
	}
	return withDNSPort(at), nil
}

func NewGuestDownCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:   "down",
		Short: "Stop the guest",
		Long: `Stop the guest and wait until it has stopped. It keeps its access: "ovnd up" starts it
again. "ovnd swarm leave" ends the access.`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := c.NeedLocal("down"); err != nil {
				return err
			}
			paths, err := c.Paths()
			if err != nil {
				return err
			}
			if _, running := paths.Running(); !running {
				fmt.Fprintf(c.Out, "No guest is running in %s.\n", paths.StateDir)
				return nil
			}
			if err := stopGuest(cmd.Context(), c, paths.APIHost()); err != nil {
				return err
			}
			fmt.Fprintln(c.Out, "Guest stopped.")
			return nil
		},
	}
}

// stopGuest stops the guest of the state directory, by a signal if its socket is gone.
func stopGuest(ctx context.Context, c *cli.CLI, host string) error {
	paths, err := c.Paths()
	if err != nil {
		return err
	}
	api, err := ovnd.New(host)
	if err != nil {
		return err
	}
	defer api.Close()
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	_, err = api.Down(ctx)
	if errors.Is(err, ovnd.ErrNoNode) {
		err = terminateGuest(paths)
	}
	if err != nil {
		return err
	}
	if err := paths.WaitStopped(ctx); err != nil {
		return fmt.Errorf("the guest has not stopped (%w): see %s", err, paths.LogFile)
	}
	return nil
}

func terminateGuest(paths statedir.Paths) error {
	pid, running := paths.Running()
	if !running {
		return nil
	}
	if pid <= 0 {
		return errors.New("the guest is starting: try again")
	}
	process, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	return background.Terminate(process)
}
