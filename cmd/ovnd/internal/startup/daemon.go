package startup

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
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/daemon"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// NewGuestUpCommand returns `up` for a program that can only be a guest.
func NewGuestUpCommand(c *cli.CLI) *cobra.Command {
	var f Flags
	cmd := &cobra.Command{
		Use:        "up [OPTIONS] [HOST:PORT]",
		Short:      "Join a swarm's networks as a guest",
		SuggestFor: []string{"start", "init", "join"},
		Long: `Start a guest in the background and return when it is ready. The first start
needs an invitation, which "ovnd invite create" prints on a manager. HOST:PORT
overrides the addresses in it. Later a plain "ovnd up" reconnects, and a new
invitation replaces the old one.

Each option has a variable, as OVND_PROXY, unless its text says otherwise, and
HOST:PORT has OVND_JOIN_ADDR. Options can also come from a file: see "ovnd config init".
The guest remembers --hostname, --dns and --proxy; an empty value forgets.`,
		Example: `  ovnd up --join OVNDINV-1-...
  ovnd up --join-token-file invitation.txt --proxy 1080 swarm.example.com`,
		Args: cli.OptionalArg,
		RunE: f.RunE(c, f.up),
	}
	f.Add(cmd.Flags(), "Join as a guest with this invitation")
	return cmd
}

// up is `up` where package daemon takes the place of a node.
func (f *Flags) up(ctx context.Context, u *Call) error {
	cfg, err := f.guestConfig(u)
	if err != nil {
		return u.Sources.Explain(err)
	}
	if f.CheckOnly {
		return cmp.Or(u.CheckGuest(ctx), u.CheckListeners(cfg.ProxyAddr, cfg.DNSAddr, netip.AddrPort{}))
	}
	if !f.Foreground {
		return u.UpGuest(ctx)
	}
	return u.RunHere(ctx, func(ready func()) error {
		cfg.Token, cfg.Managers = u.Token, nil
		if u.Manager != "" {
			cfg.Managers = []string{u.Manager}
		}
		return daemon.Run(ctx, cfg, func(types.Status) { ready() })
	})
}

// noInvitationError refuses an `up` that would start a node.
func noInvitationError(c *cli.CLI) error {
	const instead = `here "ovnd up --join OVNDINV-..." joins as a guest, with an invitation that "ovnd invite create" prints on a manager`
	if c.Small {
		return errors.New("a node needs the full program: " + instead + ".\n" + cli.FullProgram) //nolint:staticcheck // two sentences for the user
	}
	return errors.New("a node needs Linux: " + instead)
}

// nodeStateError refuses the state directory of a swarm's member.
func nodeStateError(c *cli.CLI, paths statedir.Paths) error {
	text := paths.StateDir + " belongs to a node: give a guest a directory of its own with --state-dir"
	if c.Small {
		text += ".\n" + cli.FullProgram
	}
	return errors.New(text)
}

func (f *Flags) guestConfig(u *Call) (cfg daemon.Config, err error) {
	cfg = daemon.Config{StateDir: u.Paths.StateDir, Ephemeral: f.Ephemeral, Hostname: f.Hostname, ProxyNetworks: f.ProxyNetworks, Log: u.Log}
	cfg.Small = u.CLI.Small
	cfg.Version, cfg.Commit, _ = buildinfo.Read()
	cfg.Services, cfg.Sidecar = u.Services, u.Sidecar
	_, running := u.Paths.Running()
	hasNoState := f.Ephemeral || !HasGuest(u.Paths)
	startsAnew := !running && hasNoState
	needsInvitation := u.Token != "" || startsAnew
	if !f.Ephemeral && statedir.HasSwarmState(u.Paths.SwarmDir()) {
		return cfg, nodeStateError(u.CLI, u.Paths)
	}
	if needsInvitation && !guest.IsToken(u.Token) {
		return cfg, cmp.Or(u.EmptyToken, noInvitationError(u.CLI))
	}
	if cfg.ProxyAddr, err = f.ProxyAddr(); err != nil {
		return cfg, err
	}
	cfg.DNSAddr, err = f.dnsAddr()
	return cfg, err
}

// dnsAddr returns the address of --dns, or the zero value if there is none.
func (f *Flags) dnsAddr() (netip.AddrPort, error) {
	if f.DNS == "" {
		return netip.AddrPort{}, nil
	}
	if addr, err := netip.ParseAddr(f.DNS); err == nil {
		return netip.AddrPortFrom(addr, dnsPort), nil
	}
	at, err := netip.ParseAddrPort(f.DNS)
	if err != nil {
		return at, fmt.Errorf("--dns: %q: want ADDR or ADDR:PORT, such as 127.0.0.1:%d", f.DNS, dnsPort)
	}
	return WithDNSPort(at), nil
}

// NewGuestDownCommand returns `down` for a program that can only be a guest.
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
			defer RemoveAfterDown(paths)
			if _, running := paths.Running(); !running {
				fmt.Fprintf(c.Out, "No guest is running in %s.%s\n", paths.StateDir, cli.OtherJobs(paths))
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
