//go:build linux

package guest_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestMain(m *testing.M) { guesttest.Main(m) }

func waitForManager(t *testing.T, c *guest.Client, addr string) {
	t.Helper()
	eventually.Within(guesttest.Patience).True(t, "the guest's manager is '"+addr+"'", func() bool { return c.Status().Manager == addr })
}

func TestStatus(t *testing.T) {
	m := guesttest.Start(t)
	token := m.Invite(types.InviteRequest{Name: "carol", Networks: []string{"staging", "prod"}, Expires: 3600})
	c := guesttest.Join(t, guest.Config{Token: token, Hostname: "laptop"})
	st := c.Status()
	listed, err := m.Guest(t.Context(), "laptop")
	guesttest.Check(t, err)
	if st.ID != listed.ID || st.Invitation != "carol" || !slices.Equal(st.Networks, []string{"staging", "prod"}) ||
		st.Manager != m.Addr() || st.Err != nil || st.Ended || st.RoundTrip <= 0 || time.Until(st.ExpiresAt).Round(time.Hour) != time.Hour {
		t.Errorf("the guest says %+v, the manager %+v", st, listed)
	}
	if id, err := guest.InvitationID(token); err != nil || id != listed.InvitationID || id != st.InvitationID || !guest.IsToken(token) {
		t.Errorf("the token's invitation is %q, %v; want %q", id, err, listed.InvitationID)
	}
}

// The guest crashes while the manager stores its renewal, and starts with the new token.
func TestCrashDuringRenewal(t *testing.T) {
	m := guesttest.Start(t)
	dir, disk := filepath.Join(t.TempDir(), "guest"), filepath.Join(t.TempDir(), "guest")
	c := guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{}), Dir: dir})
	token, copied := m.Invite(types.InviteRequest{Name: "next", Uses: 1}), make(chan error, 1)
	m.BeforeEnrol(func() { copied <- os.CopyFS(disk, os.DirFS(dir)) })
	guesttest.Check(t, c.Renew(t.Context(), token, nil, nil))
	guesttest.Check(t, <-copied)
	id := c.Status().ID
	guesttest.Check(t, c.Close())
	guesttest.Check(t, os.Chmod(disk, 0o700))
	if st := guesttest.Join(t, guest.Config{Token: token, Dir: disk}).Status(); st.ID != id || st.Invitation != "next" {
		t.Errorf("guest %s is %+v", id, st)
	}
}

func TestBadConfig(t *testing.T) {
	t.Parallel()
	homeless := new(wire.Token).Encode()
	for text, cfg := range map[string]guest.Config{
		"needs an invitation":     {Dir: t.TempDir()},
		"given as the directory":  {Token: homeless, Hostname: homeless},
		"not an invitation":       {Token: "SWMTKN-1-x"},
		"incomplete or mistyped":  {Token: homeless[:len(homeless)-3]},
		"no address of a manager": {Token: homeless},
		"want HOST or HOST:PORT":  {Token: homeless, Managers: []string{"http://host"}},
	} {
		guesttest.WantError(t, guesttest.JoinError(t, cfg), cerrdefs.ErrInvalidArgument, text)
	}
}

// A join fails well before its timeout if the other end does not have the invitation's key.
func TestWrongManager(t *testing.T) {
	for text, forge := range map[string]func(*wire.Token){
		"does not know the invitation":            func(token *wire.Token) { token.ID[0]++ },
		"not a manager of the invitation's swarm": func(token *wire.Token) { token.Pin[0]++ },
	} {
		t.Run(text, func(t *testing.T) {
			m := guesttest.Start(t)
			token, _ := wire.ParseToken(m.Invite(types.InviteRequest{}))
			forge(token)
			err := guesttest.JoinError(t, guest.Config{Token: token.Encode()})
			guesttest.WantError(t, err, nil, text)
			if guests, _ := m.Guests(t.Context()); len(guests) > 0 || cerrdefs.IsUnavailable(err) {
				t.Errorf("the manager has the guests %v, or the guest has kept trying: %v", guests, err)
			}
		})
	}
}

func TestRestartIsNoNewUse(t *testing.T) {
	m := guesttest.Start(t)
	dir, token := t.TempDir(), m.Invite(types.InviteRequest{Uses: 1})
	first := guesttest.Join(t, guest.Config{Token: token, Dir: dir})
	guesttest.Attach(t, first, "staging")
	first.Close()
	guesttest.WantError(t, guesttest.Ended(t, first), net.ErrClosed, "")
	eventually.Within(guesttest.Patience).True(t, "Close has released the address", func() bool { return len(m.Swarm.Leases()) == 0 })
	for _, cfg := range []guest.Config{{Dir: dir}, {Dir: dir, Token: token}} {
		c := guesttest.Join(t, cfg)
		if got, want := c.Status().ID, first.Status().ID; got != want {
			t.Errorf("the guest has returned as %s, want %s", got, want)
		}
		c.Close()
	}
}

func TestCloseEndsAnEphemeralGuest(t *testing.T) {
	m := guesttest.Start(t)
	c := m.Join(types.InviteRequest{})
	c.Close()
	m.WaitForState(c.Status().ID, types.GuestEnded)
	_, err := c.Attach(t.Context(), "staging")
	guesttest.WantError(t, err, net.ErrClosed, "")
}

func TestLeave(t *testing.T) {
	m := guesttest.Start(t)
	dir := t.TempDir()
	c := guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{}), Dir: dir})
	guesttest.Check(t, c.Leave())
	m.WaitForState(c.Status().ID, types.GuestEnded)
	if files, _ := os.ReadDir(dir); len(files) > 0 {
		t.Errorf("the guest has kept %v", files)
	}
}

func TestRemovedGuest(t *testing.T) {
	m := guesttest.Start(t)
	dir, token := t.TempDir(), m.Invite(types.InviteRequest{})
	c := guesttest.Join(t, guest.Config{Token: token, Dir: dir})
	e := guesttest.Attach(t, c, "staging")
	guesttest.Check(t, m.RemoveGuest(t.Context(), c.Status().ID))
	guesttest.WantError(t, guesttest.Ended(t, c), guest.ErrEnded, "a manager has removed this guest")
	guesttest.WantError(t, guesttest.Ended(t, e), guest.ErrEnded, "")
	guesttest.WantError(t, e.Announce(t.Context(), "name"), guest.ErrEnded, "")

	// It starts again, so that its status can say why.
	restarted, err := guest.Join(t.Context(), guest.Config{Dir: dir})
	guesttest.Check(t, err)
	defer restarted.Close()
	guesttest.Ended(t, restarted)
	if st := restarted.Status(); !st.Ended || st.Manager != "" {
		t.Errorf("status %+v", st)
	}
	guesttest.WantError(t, restarted.Status().Err, guest.ErrEnded, "removed")

	if again := guesttest.Join(t, guest.Config{Token: token, Dir: dir}); again.Status().ID == c.Status().ID {
		t.Error("the token has brought the removed guest back, and not a new one")
	}
}

func TestFailedJoinKeepsTheOldIdentity(t *testing.T) {
	m := guesttest.Start(t)
	dir := t.TempDir()
	first := guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{}), Dir: dir})
	first.Close()
	removed := m.Invite(types.InviteRequest{Name: "old"})
	guesttest.Check(t, m.RemoveInvitation(t.Context(), "old"))
	guesttest.WantError(t, guesttest.JoinError(t, guest.Config{Token: removed, Dir: dir}), guest.ErrEnded, "invitation old was removed")
	if got, want := guesttest.Join(t, guest.Config{Dir: dir}).Status().ID, first.Status().ID; got != want {
		t.Errorf("the guest has returned as %s, want %s", got, want)
	}
}

func TestUnusableStateDirectory(t *testing.T) {
	m := guesttest.Start(t)
	file := filepath.Join(t.TempDir(), "file")
	guesttest.Check(t, os.WriteFile(file, nil, 0o600))
	err := guesttest.JoinError(t, guest.Config{Token: m.Invite(types.InviteRequest{}), Dir: file})
	guesttest.WantError(t, err, nil, "choose another state directory")
	if guests, _ := m.Guests(t.Context()); len(guests) > 0 {
		t.Error("the failed join has spent a use")
	}
}

// Two programs with one identity must not take turns for ever: the first one gives up.
func TestSharedStateDirectory(t *testing.T) {
	m := guesttest.Start(t)
	dir := t.TempDir()
	first := guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{}), Dir: dir})
	second := guesttest.Join(t, guest.Config{Dir: dir})
	guesttest.WantError(t, guesttest.Ended(t, first), cerrdefs.ErrConflict, "another program has connected")
	guesttest.Attach(t, second, "staging")
}

func TestCancelledJoin(t *testing.T) {
	m := guesttest.Start(t)
	token := m.Invite(types.InviteRequest{})
	m.Stop()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := guest.Join(ctx, guest.Config{Token: token})
	guesttest.WantError(t, err, context.Canceled, "")
}

func TestRestartWithoutAManager(t *testing.T) {
	m := guesttest.Start(t)
	dir := t.TempDir()
	guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{}), Dir: dir}).Close()
	m.Stop()
	c, err := guest.Join(t.Context(), guest.Config{Dir: dir})
	guesttest.Check(t, err)
	defer c.Close()
	guesttest.WantError(t, c.Status().Err, cerrdefs.ErrUnavailable, "no manager answers")

	moved := m.Swarm.Manager("b")
	guesttest.WantError(t, c.SetManager("http://host"), nil, "not the address of a manager")
	guesttest.Check(t, c.SetManager(moved.Addr()))
	waitForManager(t, c, moved.Addr())
}

// The token has only the first manager's address.
func TestConnectionsOutliveAManager(t *testing.T) {
	a := guesttest.Start(t)
	c := a.Join(types.InviteRequest{})
	b := a.Swarm.Manager("b")
	eventually.Within(guesttest.Patience).True(t, "the guest knows both managers", func() bool { return slices.Contains(c.Status().Managers, b.Addr()) })
	e := guesttest.Attach(t, c, "staging")
	guesttest.Check(t, e.Announce(t.Context(), "laptop"))
	conn := guesttest.GuestHost(t, c, e).Dial(a.Swarm.Task("staging", "db", a, b).Addr())
	guesttest.Echo(t, conn)

	a.Stop()
	guesttest.Echo(t, conn)
	waitForManager(t, c, b.Addr())
	if got := ownersOf(a.Swarm, "laptop"); len(got) != 1 || got[0] != e.Addr().Addr() || len(a.Swarm.Leases()) != 1 {
		t.Errorf("the name leads to %v, want %v; leases %v", got, e.Addr(), a.Swarm.Leases())
	}
}

func TestManagerWithoutALeaderIsPassedOver(t *testing.T) {
	a := guesttest.Start(t)
	b := a.Swarm.Manager("b")
	token := a.Invite(types.InviteRequest{})
	a.SetCutOff(true)
	if got := guesttest.Join(t, guest.Config{Token: token}).Status().Manager; got != b.Addr() {
		t.Errorf("the guest is at %s, want %s", got, b.Addr())
	}
}

func TestDeadConnectionIsNoticed(t *testing.T) {
	m := guesttest.Start(t)
	c := guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{}), NoUDP: true})
	m.Mute()
	guesttest.Attach(t, c, "staging") // its first answer is lost
	if leases := m.Swarm.Leases(); len(leases) != 1 {
		t.Errorf("the repeated request has left the leases %v", leases)
	}
}

// The manager has stored the guest, and so counted a use, but its answer never arrives.
func TestLostWelcomeSpendsNoUse(t *testing.T) {
	m := guesttest.Start(t)
	cfg := guest.Config{Token: m.Invite(types.InviteRequest{Uses: 2}), Dir: t.TempDir()}
	loseWelcome := func() (guestID string) {
		ctx, cancel := context.WithTimeout(t.Context(), guesttest.Patience)
		defer cancel()
		before, _ := m.Guests(t.Context())
		m.BeforeEnrol(func() {
			m.Mute()
			cancel()
		})
		if c, err := guest.Join(ctx, cfg); err == nil { // a known guest does not wait long for a manager
			defer c.Close()
		}
		<-ctx.Done()
		m.BeforeEnrol(nil)
		eventually.Within(guesttest.Patience).True(t, "the manager has one more guest", func() bool {
			now, _ := m.Guests(t.Context())
			if len(now) > len(before) {
				guestID = now[len(before)].ID
			}
			return guestID != ""
		})
		return guestID
	}

	first := loseWelcome()
	if guest.HasState(cfg.Dir) {
		t.Error("a guest without a welcome counts as joined")
	}
	c := guesttest.Join(t, cfg)
	if got := c.Status().ID; got != first {
		t.Fatalf("the second try has joined as %s, want %s", got, first)
	}

	// The same holds when it joins anew after its removal.
	guesttest.Check(t, m.RemoveGuest(t.Context(), first))
	guesttest.Ended(t, c)
	second := loseWelcome()
	if got := guesttest.Join(t, cfg).Status().ID; got != second {
		t.Errorf("the second try after a removal has joined as %s, want %s", got, second)
	}
}

// A power failure can leave a file empty that was written without fsync.
func TestDamagedStateSpendsNoUse(t *testing.T) {
	m := guesttest.Start(t)
	cfg := guest.Config{Token: m.Invite(types.InviteRequest{Uses: 1}), Dir: t.TempDir()}
	guesttest.Join(t, cfg).Close()
	guesttest.Check(t, os.Truncate(filepath.Join(cfg.Dir, "guest.json"), 0))
	guesttest.Join(t, cfg)
}

// An administrator removes the guest that a failed join has left in the list.
func TestEndedKeyOfAFailedJoinIsReplaced(t *testing.T) {
	m := guesttest.Start(t)
	cfg := guest.Config{Token: m.Invite(types.InviteRequest{}), Dir: t.TempDir()}
	first := guesttest.Join(t, cfg)
	first.Close()
	guesttest.Check(t, os.Remove(filepath.Join(cfg.Dir, "guest.json")))
	guesttest.Check(t, m.RemoveGuest(t.Context(), first.Status().ID))
	guesttest.Join(t, cfg)
}

// A known guest waits 2 s for a manager. One that has to join anew needs the time of a first join.
func TestSlowJoinAfterARemoval(t *testing.T) {
	m := guesttest.Start(t)
	cfg := guest.Config{Token: m.Invite(types.InviteRequest{}), Dir: t.TempDir()}
	first := guesttest.Join(t, cfg)
	guesttest.Check(t, m.RemoveGuest(t.Context(), first.Status().ID))
	guesttest.Ended(t, first)
	m.SetCutOff(true)
	defer time.AfterFunc(2200*time.Millisecond, func() { m.SetCutOff(false) }).Stop()
	guesttest.Join(t, cfg)
}
