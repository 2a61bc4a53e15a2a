package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/disk/swarmdir"
	"github.com/ovnd/ovnd/internal/guest"
)

// hasGuest reports whether a state directory has a guest's identity.
func hasGuest(paths statedir.Paths) bool { return guest.HasState(paths.GuestDir()) }

// upGuest starts a guest in the background. With a token it first stops one that runs with another
// invitation, or whose access has ended.
func (u *upCall) upGuest(ctx context.Context) (err error) {
	invitation := ""
	if u.token != "" {
		if invitation, err = guest.InvitationID(u.token); err != nil {
			return err
		}
	}
	old, err := background.Status(ctx, u.paths)
	switch {
	case errors.Is(err, ovnd.ErrNoNode):
	case err != nil:
		return err
	case old.Guest == nil:
		return u.memberError()
	case invitation == "" || invitation == old.Guest.InvitationID && !cli.AccessEnded(old):
		return u.alreadyGuest(ctx, old)
	default:
		if err := u.stopGuest(ctx, old); err != nil {
			return err
		}
	}
	err = u.start(ctx, true)
	if err != nil && old.Guest != nil && !cli.AccessEnded(old) && hasGuest(u.paths) {
		return fmt.Errorf("%w\n\"%s up\" returns to invitation %s", err, u.c.Program(), old.Guest.Invitation)
	}
	if err != nil {
		return err
	}
	s, err := background.Status(ctx, u.paths)
	if err != nil {
		return err
	}
	if u.token == "" {
		return u.tellGuest("ovnd is up again, as a guest", s)
	}
	return u.tellGuest("Joined as a guest", s)
}

// stopGuest stops a running guest to make way for a join.
func (u *upCall) stopGuest(ctx context.Context, s types.Status) error {
	why := "to use the new one"
	if cli.AccessEnded(s) {
		why = "whose access has ended"
	}
	fmt.Fprintf(u.c.Err, "Stopping the guest of invitation %s, %s.\n", s.Guest.Invitation, why)
	return background.Stop(ctx, u.paths)
}

// memberError refuses an invitation for the state directory of a swarm's member.
func (u *upCall) memberError() error {
	leave := "swarm leave"
	if swarmdir.HasRaftLog(u.paths.SwarmDir()) {
		leave += " --force"
	}
	return fmt.Errorf("%s belongs to a node, which cannot be a guest too. A guest runs beside it with a directory of its own:\n\n"+
		"    ovnd --state-dir ~/ovnd-guest up --join OVNDINV-...\n\nOr run \"%[2]s %[3]s\" and \"%[2]s down\" first", u.paths.StateDir, u.c.Program(), leave)
}

// alreadyGuest is `up` for a guest that runs with the wanted invitation.
func (u *upCall) alreadyGuest(ctx context.Context, s types.Status) error {
	if !cli.AccessEnded(s) {
		u.reconnect(ctx, u.manager)
		if u.manager != "" {
			s = u.awaitManager(ctx, s)
		}
	}
	u.tellIgnored()
	return u.tellGuest("ovnd is already up, as a guest", s)
}

// tellIgnored names the options that a running node has not got.
func (u *upCall) tellIgnored() {
	if len(u.given) > 0 {
		fmt.Fprintf(u.c.Err, "Ignored: --%s. A node reads its options when it starts: run \"%s down\", then this command again.\n", strings.Join(u.given, " --"), u.c.Program())
	}
}

// tellGuest prints what a guest may use. It returns an error if its access has ended.
func (u *upCall) tellGuest(how string, s types.Status) error {
	if s.Guest == nil {
		return fmt.Errorf("another node has started meanwhile: %s", cli.Describe(s))
	}
	if cli.AccessEnded(s) {
		return cli.EndedError(s)
	}
	fmt.Fprintf(u.c.Out, "%s%s. Networks: %s. No tasks run on this machine.\n", how, cli.Until(s.Guest.ExpiresAt, time.Now()), strings.Join(s.Guest.Networks, ", "))
	fmt.Fprintf(u.c.Out, "\"%s status\" lists the services. \"forward\", \"run\" and \"proxy\" reach them.\n", u.c.Program())
	if s.Guest.Manager == "" && len(s.Warnings) == 0 {
		fmt.Fprintf(u.c.Err, "WARNING: the guest is %s. It keeps trying.\n", cli.GuestConnection(s))
	}
	cli.PrintWarnings(u.c.Err, u.c.OwnWarnings(s.Warnings))
	return nil
}
