package startup

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// checkStart is `up` with [background.CheckFlag]. up reads its options as for a start, and then only checks them.
func (u *Call) checkStart(ctx context.Context, up func(context.Context, *Call) error) error {
	u.Log = slog.New(slog.DiscardHandler)
	if err := up(ctx, u); err != nil {
		return u.Sources.Explain(err)
	}
	fmt.Fprintln(u.CLI.Out, background.CheckPassed)
	return nil
}

// CheckGuest returns the error with which the running guest would fail to start again.
func (u *Call) CheckGuest(ctx context.Context) error {
	if u.Token == "" {
		return guest.CheckState(u.Paths.GuestDir())
	}
	invitation, err := guest.InvitationID(u.Token)
	if err != nil {
		return err
	}
	if s, err := background.Status(ctx, u.Paths); err == nil && s.Guest != nil && s.Guest.InvitationID == invitation && cli.AccessEnded(s) {
		return cli.EndedError(s)
	}
	return nil
}

// CheckListeners returns an error if a successor of the running node or guest could not listen where its options say.
// proxy, dns and metrics have zero values if they are not set.
func (u *Call) CheckListeners(proxy string, dns, metrics netip.AddrPort) error {
	type listener struct{ flag, protocol, address string }
	all := make([]listener, 0, 5+len(u.Sidecar.Forwards))
	all = append(all, listener{"--proxy", "tcp", proxy}, listener{"--probes", "tcp", u.probesAddr})
	if dns.IsValid() {
		all = append(all, listener{"--dns", "udp", dns.String()}, listener{"--dns", "tcp", dns.String()})
	}
	if metrics.IsValid() {
		all = append(all, listener{"--metrics", "tcp", metrics.String()})
	}
	for _, f := range u.Sidecar.Forwards {
		all = append(all, listener{"--forward", cmp.Or(f.Protocol, "tcp"), f.Listen})
	}
	pid, _ := u.Paths.Running()
	for _, l := range all {
		if l.address == "" {
			continue
		}
		if err := listeners.CheckAfter(pid, l.protocol, l.address); err != nil {
			return fmt.Errorf("%s: %w: choose another address or port", l.flag, err)
		}
	}
	return nil
}
