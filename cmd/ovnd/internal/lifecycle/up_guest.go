package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/pflag"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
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
	flags.StringVar(&f.proxy, "proxy", "", "Serve a SOCKS5 and HTTP proxy for this user's programs at ADDR[:PORT] (default port 1080), a PORT of 127.0.0.1, or the path of a unix socket")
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

// hasGuest reports whether a state directory has a guest's identity.
func hasGuest(paths statedir.Paths) bool { return guest.HasState(paths.GuestDir()) }

// A guestStart is what the command line of `up` asks of a guest.
type guestStart struct {
	token   string   // empty: the identity in the state directory
	manager string   // empty: the addresses that the guest knows
	given   []string // see givenFlags
	// stop ends the guest that runs at host, and waits for it.
	stop func(ctx context.Context, host string) error
}

// upGuest starts a guest in the background. It stops one that runs with another invitation.
func upGuest(ctx context.Context, c *cli.CLI, start guestStart) error {
	paths, err := c.Paths()
	if err != nil {
		return err
	}
	host := paths.APIHost()
	invitation := ""
	if start.token != "" {
		if invitation, err = guest.InvitationID(start.token); err != nil {
			return err
		}
	}
	old, err := cli.Status(ctx, host)
	switch {
	case errors.Is(err, ovnd.ErrNoNode):
	case err != nil:
		return err
	case old.Guest == nil:
		return memberError(c, paths.StateDir)
	case invitation == "" || invitation == old.Guest.InvitationID:
		return alreadyGuest(ctx, c, host, start, old)
	default:
		fmt.Fprintf(c.Err, "Stopping the guest of invitation %s, to use the new one.\n", old.Guest.Invitation)
		if err := start.stop(ctx, host); err != nil {
			return err
		}
	}
	err = c.WhileJoining(ctx, start.manager, func() error { return background.Start(ctx, c.Args, start.token, paths) })
	if err != nil && old.Guest != nil && hasGuest(paths) {
		return fmt.Errorf("%w\n\"%s up\" returns to invitation %s", err, c.Program(), old.Guest.Invitation)
	}
	if err != nil {
		return err
	}
	s, err := cli.Status(ctx, host)
	if err != nil {
		return err
	}
	if start.token == "" {
		return tellGuest(c, "ovnd is up again, as a guest", s)
	}
	return tellGuest(c, "Joined as a guest", s)
}

// memberError refuses an invitation for the state directory of a swarm's member.
func memberError(c *cli.CLI, stateDir string) error {
	return fmt.Errorf("%s belongs to a node, which cannot be a guest too. A guest runs beside it with a directory of its own:\n\n"+
		"    ovnd --state-dir ~/ovnd-guest up --join OVNDINV-...\n\nOr run \"%[2]s swarm leave\" and \"%[2]s down\" first", stateDir, c.Program())
}

// alreadyGuest is `up` for a guest that runs with the wanted invitation.
func alreadyGuest(ctx context.Context, c *cli.CLI, host string, start guestStart, s types.Status) error {
	if !cli.AccessEnded(s) {
		reconnect(ctx, c, host, start.manager)
	}
	tellIgnored(c, start.given)
	return tellGuest(c, "ovnd is already up, as a guest", s)
}

// tellIgnored names the options that a running node has not got.
func tellIgnored(c *cli.CLI, given []string) {
	if len(given) > 0 {
		fmt.Fprintf(c.Err, "Ignored: --%s. A node reads its options when it starts: run \"%s down\", then this command again.\n", strings.Join(given, " --"), c.Program())
	}
}

// tellGuest prints what a guest may use. It returns an error if its access has ended.
func tellGuest(c *cli.CLI, how string, s types.Status) error {
	if s.Guest == nil {
		return fmt.Errorf("another node has started meanwhile: %s", cli.Describe(s))
	}
	if cli.AccessEnded(s) {
		return cli.EndedError(s)
	}
	fmt.Fprintf(c.Out, "%s%s. Networks: %s. No tasks run on this machine.\n", how, cli.Until(s.Guest.ExpiresAt, time.Now()), strings.Join(s.Guest.Networks, ", "))
	fmt.Fprintf(c.Out, "\"%s status\" lists the services. \"forward\", \"run\" and \"proxy\" reach them.\n", c.Program())
	if s.Guest.Manager == "" && len(s.Warnings) == 0 {
		fmt.Fprintf(c.Err, "WARNING: the guest is %s. It keeps trying.\n", cli.GuestConnection(s))
	}
	cli.PrintWarnings(c.Err, s.Warnings)
	return nil
}
