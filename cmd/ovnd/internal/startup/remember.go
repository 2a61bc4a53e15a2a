package startup

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
)

// recall returns the remembered options of the node's last start. A node must not start without them: it could
// send clear text, or open its ports to others.
func (u *Call) recall(from statedir.Paths) (background.Options, error) {
	values, err := background.LoadOptions(from)
	if err != nil && !statedir.IsNode(from.StateDir) {
		return values, nil // the file is the user's, and the start refuses its directory
	}
	if u.Flags.Changed("proxy") {
		delete(values, "proxy-network") // it was for the other proxy
	}
	if errors.Is(err, fs.ErrPermission) { // the start reports another user's directory, or avoids it
		fmt.Fprintf(u.CLI.Err, "WARNING: the options of the last start cannot be read: %v\n", err)
		return values, nil
	}
	return values, err
}

// RestoreMark is an entry among the remembered options that names a backup, from its restore until the node's start.
const RestoreMark = "restore"

// RememberFirst stores the options of the command line before a start creates a membership. After a crash the node would
// otherwise return to its swarm without them, and might open ports or send clear text. The caller calls undo if the
// start fails, so that a wrong option does not fail the next start too.
func (u *Call) RememberFirst() (undo func()) {
	isMember := func() bool { return statedir.HasSwarmState(u.Paths.SwarmDir()) }
	ephemeral, _ := u.Flags.GetBool("ephemeral") // Remember reports an error
	if _, running := u.Paths.Running(); running || ephemeral || isMember() || HasGuest(u.Paths) || u.Paths.Prepare() != nil {
		return func() {} // the start reports what is wrong
	}
	former, err := background.LoadOptions(u.Paths)
	if err != nil {
		return func() {}
	}
	_ = u.remember(u.Given, false) // the start needs the disk too, and tries again
	return func() {
		// A guest joins before it opens its ports, so its membership does not show that the options work.
		if _, running := u.Paths.Running(); running || isMember() {
			return
		}
		if err := former.Save(u.Paths); err != nil {
			u.Log.Warn("cannot restore the previous options, so the options of this failed start stay remembered", "error", err)
		}
	}
}

// Remember stores those of the named options that are remembered, for a node or guest that has started.
func (u *Call) Remember(names []string) error { return u.remember(names, true) }

func (u *Call) remember(names []string, hasStarted bool) error {
	if ephemeral, err := u.Flags.GetBool("ephemeral"); err != nil || ephemeral {
		return err
	}
	values, err := u.recall(u.Paths)
	if err != nil {
		return err
	}
	changed := hasStarted && values[RestoreMark] != nil
	if changed {
		delete(values, RestoreMark)
	}
	for _, name := range names {
		f := u.Flags.Lookup(name)
		// A node stores its own name. A guest of the small program has no node to do that.
		isGuestName := name == "hostname" && (HasGuest(u.Paths) || guest.IsToken(u.Token) || values[name] != nil)
		if !Remembered.Has(f) && !isGuestName {
			continue
		}
		changed = true
		values[name] = []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values[name] = list.GetSlice()
		}
	}
	if !changed {
		return nil
	}
	return values.Save(u.Paths)
}
