package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/daemon"
	"github.com/ovnd/ovnd/internal/util/buildinfo"
)

// NewGuestUpCommand returns `up` for macOS and Windows.
func NewGuestUpCommand(c *cli.CLI) *cobra.Command {
	var f guestFlags
	cmd := &cobra.Command{
		Use:        "up [OPTIONS] [HOST:PORT]",
		Short:      "Join a swarm's networks as a guest",
		SuggestFor: []string{"start", "init", "join"},
		Long: `Start a guest in the background and return when it is ready. The first start needs an
invitation, which "ovnd invite create" prints on a manager. HOST:PORT overrides the
addresses in it. Later a plain "ovnd up" reconnects, and a new invitation replaces the old.

Each option can also come from the environment, as OVND_PROXY, or from a file: see
"ovnd config init". The guest remembers --hostname, --dns and --proxy; an empty value
forgets.`,
		Example: `  ovnd up --join OVNDINV-1-...
  ovnd up --join-token-file invitation.txt --proxy 1080 swarm.example.com`,
		Args: cli.OptionalArg,
		RunE: f.runE(c, f.up),
	}
	f.add(cmd.Flags(), "Join as a guest with this invitation")
	return cmd
}

// up is `up` where package daemon takes the place of a node.
func (f *guestFlags) up(ctx context.Context, u *upCall) error {
	cfg, err := f.guestConfig(u)
	if err != nil {
		return u.sources.explain(err)
	}
	if !f.foreground {
		return u.upGuest(ctx)
	}
	return u.runHere(ctx, func(ready func()) error {
		return daemon.Run(ctx, cfg, func(types.Status) { ready() })
	})
}

var errNeedsLinux = errors.New(`a node needs Linux: here "ovnd up --join OVNDINV-..." joins as a guest, with an invitation that "ovnd invite create" prints on a manager`)

func (f *guestFlags) guestConfig(u *upCall) (cfg daemon.Config, err error) {
	cfg = daemon.Config{StateDir: u.paths.StateDir, Token: u.token, Ephemeral: f.ephemeral, Hostname: f.hostname, ProxyNetworks: f.proxyNetworks, Log: u.log}
	cfg.Version, _, _ = buildinfo.Read()
	if u.manager != "" {
		cfg.Managers = []string{u.manager}
	}
	_, running := u.paths.Running()
	hasNoState := f.ephemeral || !hasGuest(u.paths)
	startsAnew := !running && hasNoState
	needsInvitation := u.token != "" || startsAnew
	if needsInvitation && !guest.IsToken(u.token) {
		return cfg, cmp.Or(u.emptyToken, errNeedsLinux)
	}
	if cfg.ProxyAddr, err = f.proxyAddr(); err != nil {
		return cfg, err
	}
	cfg.DNSAddr, err = f.dnsAddr()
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

// NewGuestDownCommand returns `down` for macOS and Windows.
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
			if err := background.Stop(cmd.Context(), paths); err != nil {
				return err
			}
			fmt.Fprintln(c.Out, "Guest stopped.")
			return nil
		},
	}
}
