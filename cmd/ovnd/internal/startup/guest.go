package startup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
)

// HasGuest reports whether a state directory has a guest's identity.
func HasGuest(paths statedir.Paths) bool { return guest.HasState(paths.GuestDir()) }

// UpGuest starts a guest in the background. With a token it first stops one that runs with another
// invitation, or whose access has ended.
func (u *Call) UpGuest(ctx context.Context) (err error) {
	invitation := ""
	if u.Token != "" {
		if invitation, err = guest.InvitationID(u.Token); err != nil {
			return err
		}
	}
	old, err := background.Status(ctx, u.Paths)
	switch {
	case errors.Is(err, ovnd.ErrNoNode):
	case err != nil:
		return err
	case old.Guest == nil:
		return u.MemberError()
	case invitation == "" || invitation == old.Guest.InvitationID && !cli.AccessEnded(old):
		return u.AlreadyGuest(ctx, old)
	default:
		if err := u.stopGuest(ctx, old); err != nil {
			return err
		}
		if statedir.IsJobDir(u.Paths.StateDir) && u.CLI.StateDirOrEnv() == "" { // a lasting guest takes the place of a job's own
			u.downJob(u.Paths.StateDir)
			cli.ForgetJobName() // also if the directory could not be removed
			if u.Paths, err = u.CLI.Paths(); err != nil {
				return err
			}
			return u.UpGuest(ctx)
		}
	}
	err = u.Start(ctx, true)
	if err != nil && old.Guest != nil && !cli.AccessEnded(old) && HasGuest(u.Paths) {
		return fmt.Errorf("%w\n\"%s up\" returns to invitation %s", err, u.CLI.Program(), old.Guest.Invitation)
	}
	if err != nil {
		return err
	}
	s, err := background.Status(ctx, u.Paths)
	if err != nil {
		return err
	}
	u.CLI.TellSharedPIDs(s)
	if u.Token == "" {
		return u.tellGuest("ovnd is up again, as a guest", s)
	}
	return u.tellGuest("Joined as a guest", s)
}

// stopGuest stops a running guest to make way for a join.
func (u *Call) stopGuest(ctx context.Context, s types.Status) error {
	why := "to use the new one"
	if cli.AccessEnded(s) {
		why = "whose access has ended"
	}
	fmt.Fprintf(u.CLI.Err, "Stopping the guest of invitation %s, %s.\n", s.Guest.Invitation, why)
	return background.Stop(ctx, u.Paths)
}

// MemberError refuses an invitation for the state directory of a swarm's member.
func (u *Call) MemberError() error {
	leave := "swarm leave"
	if statedir.HasRaftLog(u.Paths.SwarmDir()) {
		leave += " --force"
	}
	return fmt.Errorf("%s belongs to a node, which cannot be a guest too. A guest runs beside it with a directory of its own:\n\n"+
		"    ovnd --state-dir ~/ovnd-guest up --join OVNDINV-...\n\nOr run \"%[2]s %[3]s\" and \"%[2]s down\" first", u.Paths.StateDir, u.CLI.Program(), leave)
}

// AlreadyGuest is `up` for a guest that runs with the wanted invitation.
func (u *Call) AlreadyGuest(ctx context.Context, s types.Status) error {
	if err := cli.CheckNodeVersion(s.Version); err != nil {
		return err
	}
	if !cli.AccessEnded(s) {
		u.Reconnect(ctx, u.Manager)
		if u.Manager != "" {
			s = u.AwaitManager(ctx, s)
		}
	}
	u.TellIgnored()
	return u.tellGuest("ovnd is already up, as a guest", s)
}

// TellIgnored names the options that a running node has not got.
func (u *Call) TellIgnored() {
	given := slices.DeleteFunc(slices.Clone(u.Given), func(name string) bool { return name == "ephemeral" && statedir.IsJobDir(u.Paths.StateDir) })
	if len(given) > 0 {
		fmt.Fprintf(u.CLI.Err, "Ignored: --%s. A node reads its options when it starts: run \"%s down\", then this command again.\n", strings.Join(given, " --"), u.CLI.Program())
	}
}

// tellGuest prints what a guest may use. It returns an error if its access has ended.
func (u *Call) tellGuest(how string, s types.Status) error {
	if s.Guest == nil {
		return fmt.Errorf("another node has started meanwhile: %s", cli.Describe(s))
	}
	if cli.AccessEnded(s) {
		return cli.EndedError(s)
	}
	fmt.Fprintf(u.CLI.Out, "%s%s. Networks: %s. No tasks run on this machine.\n", how, cli.Until(s.Guest.ExpiresAt, time.Now()), strings.Join(s.Guest.Networks, ", "))
	fmt.Fprintf(u.CLI.Out, "\"%s status\" lists the services. \"forward\", \"run\" and \"proxy\" reach them.\n", u.CLI.Program())
	if s.Guest.Manager == "" && len(s.Warnings) == 0 {
		fmt.Fprintf(u.CLI.Err, "WARNING: the guest is %s. It keeps trying.\n", cli.GuestConnection(s))
	}
	cli.PrintWarnings(u.CLI.Err, u.CLI.OwnWarnings(s.Warnings))
	return nil
}
