package proxy

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// From version 27, macOS lists for a process only its own sockets. A local client then counts as this user's
// while no other person has a process on the machine. This file builds everywhere, so that tests on Linux
// cover it.

// User IDs of macOS.
const (
	firstPersonUID = 500 // those below are the system's accounts
	guestUID       = 201 // except "Guest User"
	nobodyUID      = 1<<32 - 2
)

// A soleUserRule admits local clients on a system that hides their sockets.
type soleUserRule struct {
	self         uint32
	sockets      func(udp bool) ([]listeners.TableEntry, error)
	processUsers func() ([]uint32, error) // real and effective
}

// applies reports whether the system hides the sockets of other users. A full list always has some, such as
// those of mDNSResponder.
func (r soleUserRule) applies() bool {
	for _, udp := range []bool{true, false} {
		table, _ := r.sockets(udp) // a list that is refused shows nothing either
		if slices.ContainsFunc(table, func(s listeners.TableEntry) bool { return s.Owner != r.self }) {
			return false
		}
	}
	return true
}

// check returns an error unless all processes belong to this user or to the system.
func (r soleUserRule) check() error {
	users, err := r.processUsers()
	if err != nil {
		return fmt.Errorf("its processes cannot be listed: %w", err)
	}
	if !slices.Contains(users, 0) {
		return errors.New("it hides the processes of other users too")
	}
	for _, uid := range users {
		isPerson := uid >= firstPersonUID && uid != nobodyUID
		mayLogIn := uid == guestUID || isPerson
		if uid != r.self && mayLogIn {
			return fmt.Errorf("user %d has a process", uid)
		}
	}
	return nil
}

// admits reports whether a local client whose socket is not listed counts as this user's.
func (r soleUserRule) admits() bool { return r.applies() && r.check() == nil }

// describe returns the text of [UserCheckLimit].
func (r soleUserRule) describe() string {
	if !r.applies() {
		return ""
	}
	const hidden = "this system does not name the user of a connection"
	if err := r.check(); err != nil {
		return fmt.Sprintf("%s, and %v: the proxy needs its password, and a forward needs a unix socket or --all-users", hidden, err)
	}
	return hidden + ", so ovnd accepts all local programs, including system services, as long as no other user runs a process on this machine"
}
