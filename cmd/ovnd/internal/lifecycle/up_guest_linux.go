package lifecycle

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/node/config"
)

// startsGuest reports whether cfg starts a guest. It returns an error if the token does not fit the
// state directory.
func (u *upCall) startsGuest(cfg *config.Config) (bool, error) {
	wasGuest := startup.HasGuest(u.Paths) && !cfg.Ephemeral
	switch {
	case cfg.JoinToken == "":
		return wasGuest, nil
	case guest.IsToken(cfg.JoinToken) && config.Paths(u.Paths).HasSwarm() && !cfg.Ephemeral:
		return false, u.MemberError()
	case guest.IsToken(cfg.JoinToken):
		return true, nil
	case wasGuest:
		return false, fmt.Errorf("%s belongs to a guest: give a node a directory of its own with --state-dir, or end the guest with \"%[2]s swarm leave\"", u.Paths.StateDir, u.CLI.Program())
	case cfg.JoinAddr == "":
		return false, errNoAddress
	}
	return false, nil
}

var errNoAddress = errors.New("a join token needs the address of a manager: ovnd up --join TOKEN HOST:2377")

// limitToGuest removes a member's options from cfg. It refuses those of the command line, and names
// those of other sources, which may be meant for other nodes.
func (u *upCall) limitToGuest(cfg *config.Config) error {
	var refused, ignored []string
	for _, name := range startup.MembersOnly.Of(u.Flags) {
		if slices.Contains(u.Given, name) {
			refused = append(refused, "--"+name)
		} else if u.Flags.Changed(name) {
			ignored = append(ignored, "--"+name)
		}
	}
	if len(refused) > 0 {
		return fmt.Errorf("a guest runs no tasks and listens on no port of the swarm: leave out %s", strings.Join(refused, " and "))
	}
	if len(ignored) > 0 {
		fmt.Fprintf(u.CLI.Err, "Ignored, because this is a guest: %s.\n", strings.Join(ignored, " "))
	}
	*cfg = guestConfig(cfg)
	return nil
}

var errNoManager = errors.New(tokenarg.Env + " has a join token, but no manager is named: \"ovnd up HOST:PORT\" joins its swarm; unset " + tokenarg.Env + " to start a new one")
