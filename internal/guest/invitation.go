package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
)

// This file gives a running guest another invitation. Within its swarm it stays the same guest. Otherwise a second
// client joins, and takes its place.

// renewalLag is how long the guest's own manager may take to learn of a renewal.
const renewalLag = 10 * time.Second

// ErrJoinAnew means that only a second guest can use an invitation: it is one of another swarm or for other networks,
// or the guest's access has ended.
var ErrJoinAnew = errors.New("this guest cannot switch to the new invitation, and has to join again as a new guest")

// HasInvitation reports whether a token is one of the guest's own invitation.
func (c *Client) HasInvitation(token string) bool {
	id, err := InvitationID(token)
	return err == nil && id == c.identity.invitationID()
}

// Renew replaces the guest's invitation. The guest keeps its addresses and connections, as far as the new invitation
// allows them. Renew fails if that does not allow one of some services. managers are as in [Config].
func (c *Client) Renew(ctx context.Context, token string, managers, services []string) error {
	t, err := wire.ParseToken(token)
	if err != nil {
		return invalid(err)
	}
	if len(managers) > 0 {
		if t.Managers, err = managerAddrs(managers); err != nil {
			return err
		}
	}
	if err := c.identity.announce(t); err != nil {
		c.log.Warn("cannot save the pending invitation: a crash during this renewal may waste one of its uses", "error", err)
	}
	w, err := c.askToRenew(ctx, t, services)
	if errors.Is(err, io.EOF) || errors.Is(err, errLinkLost) { // the manager has just stopped
		w, err = c.askToRenew(ctx, t, services)
	}
	switch {
	case cerrdefs.IsNotFound(err):
		c.identity.withdraw(t)
		return ErrJoinAnew
	case errors.Is(err, io.EOF): // the manager may have counted the use, so the second guest takes this key
		return ErrJoinAnew
	case err != nil:
		return err
	}
	if err := c.identity.setInvitation(t); err != nil {
		c.log.Warn("cannot save the new invitation in the state directory", "error", err)
	}
	c.awaitWelcome(ctx, w)
	return nil
}

func (c *Client) askToRenew(ctx context.Context, t *wire.Token, services []string) (*wire.Welcome, error) {
	config, err := c.identity.tlsConfig(t)
	if err != nil || c.Err() != nil {
		return nil, cmp.Or(err, ErrJoinAnew)
	}
	s := c.ready.Load()
	conn, err := eyeballs.FirstOf(ctx, c.renewalAddrs(s, t), func(ctx context.Context, addr string) (*managerConn, error) { return c.dialWith(ctx, addr, config) })
	if err != nil {
		return nil, noManager(err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if s != nil && s.manager == conn.manager { // the link's pings notice the loss of that manager much sooner
		defer context.AfterFunc(s.ctx, func() { cancel(errLinkLost) })()
	}
	m, err := conn.ask(ctx, &wire.Message{Renew: &wire.Renew{Secret: t.Secret[:], Former: c.identity.invitationID(), Services: services}})
	switch {
	case err != nil:
		return nil, cmp.Or(context.Cause(ctx), err)
	case m.Welcome == nil:
		return nil, fmt.Errorf("%w: the manager has sent no welcome message", wire.ErrProtocol)
	}
	return cleanWelcome(m.Welcome), nil
}

// renewalAddrs returns the managers to ask: that of the session, which may be nil, those of the token, and all other
// known ones. The token may name only one, and any manager of the swarm can renew.
func (c *Client) renewalAddrs(s *session, t *wire.Token) (addrs []string) {
	if s != nil && !s.noLeader.Load() {
		addrs = []string{s.manager}
	}
	for _, addr := range slices.Concat(t.Managers, c.identity.managers()) {
		if !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// awaitWelcome returns when the guest's link has the invitation of w. If its manager does not follow, the guest connects
// again.
func (c *Client) awaitWelcome(ctx context.Context, w *wire.Welcome) {
	const interval = 20 * time.Millisecond
	for end := time.Now().Add(renewalLag); c.identity.welcome().Invitation != w.Invitation && backoff.Sleep(ctx, interval); {
		if time.Now().After(end) {
			c.latest.Load().link.Abort()
			return
		}
	}
}

// announce saves that the guest's key is about to use an invitation, before a manager counts that use. After a crash
// a join with the token then takes the same key.
func (id *identity) announce(t *wire.Token) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	if last, err := id.read(joinFile); err == nil && last.InvitationID == t.InvitationID() {
		return nil // a second guest may have used the invitation with the key in there
	}
	next := state{Version: stateVersion, InvitationID: t.InvitationID(), Pin: t.Pin[:], Key: id.state.Key, Entries: t.Managers}
	return id.write(joinFile, next.encode())
}

// withdraw undoes announce after a refusal, so that a second guest gets a key of its own.
func (id *identity) withdraw(t *wire.Token) {
	id.mu.Lock()
	defer id.mu.Unlock()
	if last, err := id.read(joinFile); err == nil && last.InvitationID == t.InvitationID() && slices.Equal(last.Key, id.state.Key) {
		_ = id.write(joinFile, id.state.encode()) // the second guest reports a failing disk
	}
}

// setInvitation makes the next connections use the invitation of a token.
func (id *identity) setInvitation(t *wire.Token) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.secret, id.state.InvitationID, id.state.Pin, id.state.Entries = t.Secret[:], t.InvitationID(), t.Pin[:], t.Managers
	return errors.Join(id.write(joinFile, id.state.encode()), id.saveLocked())
}

// JoinWith joins as a second guest. managers are as in [Config]. Both clients use the state directory until the caller
// has chosen one, with [Client.Displace].
func (c *Client) JoinWith(ctx context.Context, token string, managers []string) (*Client, error) {
	cfg := c.cfg
	cfg.Token, cfg.Managers = token, managers
	return Join(ctx, cfg)
}

// Displace makes the state directory that of c alone. The access of the other client then ends with its Close.
func (c *Client) Displace(other *Client) {
	other.identity.giveUpDir()
	if err := c.identity.saveAgain(); err != nil {
		c.log.Warn("cannot save the guest's invitation in the state directory", "error", err)
	}
}

// Resume connects again with the saved identity of a guest whose invitation has expired. That succeeds if the
// manager's clock was ahead, and has been corrected. Otherwise it returns nil.
func (c *Client) Resume(ctx context.Context) *Client {
	if err := c.Err(); c.cfg.Dir == "" || !errors.Is(err, ErrEnded) || !strings.Contains(err.Error(), wire.ReasonExpired) {
		return nil
	}
	cfg := c.cfg
	cfg.Token, cfg.Managers = "", nil
	next, err := Join(ctx, cfg)
	if err == nil && !next.Connected() {
		_ = next.Close() // it has nothing to release
		return nil
	}
	return next
}

// giveUpDir ends the saving of the identity.
func (id *identity) giveUpDir() {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.dir = ""
}

func (id *identity) isSaved() bool {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.dir != ""
}

func (id *identity) saveAgain() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.saved = nil
	return id.saveLocked()
}
