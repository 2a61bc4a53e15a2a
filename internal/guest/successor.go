package guest

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

// This file lets a new client take the place of a running one. Both are guests of their own, with their own
// addresses, so the old one can finish its connections while the new one gets all new ones.

// HasInvitation reports whether a token is one of the guest's own invitation.
func (c *Client) HasInvitation(token string) bool {
	id, err := InvitationID(token)
	return err == nil && id == c.identity.invitationID()
}

// JoinWith joins by another invitation, which may be one of another swarm. managers are as in [Config]. After a
// success the state directory belongs to the new client, and the access of c ends with its Close.
func (c *Client) JoinWith(ctx context.Context, token string, managers []string) (*Client, error) {
	cfg := c.cfg
	cfg.Token, cfg.Managers = token, managers
	next, err := Join(ctx, cfg)
	if err != nil {
		return nil, err
	}
	c.identity.giveUpDir()
	if err := next.identity.saveAgain(); err != nil { // c may have written its own state meanwhile
		c.log.Warn("the new invitation is not remembered", "error", err)
	}
	return next, nil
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

// ManagerLeaves returns a channel that has an element when the guest's manager has announced its stop. Only a guest
// with [Config.Moves] gets that.
func (c *Client) ManagerLeaves() <-chan struct{} { return c.managerLeaves }

// JoinElsewhere joins by the guest's own invitation again, at another manager.
func (c *Client) JoinElsewhere(ctx context.Context) (*Client, error) {
	cfg := c.cfg
	id, err := openIdentity(&cfg)
	if err != nil {
		return nil, err
	}
	id.inherit(c.identity)
	return join(ctx, cfg, id)
}

// inherit copies the managers' addresses from another identity, and puts its manager last.
func (id *identity) inherit(from *identity) {
	from.mu.Lock()
	entries, learned, manager := slices.Clone(from.state.Entries), slices.Clone(from.state.Learned), from.first
	from.mu.Unlock()
	id.mu.Lock()
	defer id.mu.Unlock()
	id.state.Entries, id.state.Learned, id.last = entries, learned, manager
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
