// Package guest is a guest's end of a swarm, on all systems: it keeps a connection to one of the
// managers, follows the directories of its networks, and carries the packets of its endpoints. It knows
// neither TCP/IP stacks nor devices.
//
// One goroutine connects (connect.go, dial.go) and moves between managers (move.go). Each connection has goroutines that
// read and watch it (session.go, keepalive.go). Endpoints and replacements outlive connections: each new one resumes
// them.
//
// If its manager has no leader, the guest asks the other managers after 2 s, and then at least every 10 s. It moves if
// one of them has had a leader for 3 s.
//
// A sidecar chooses at random among the near managers. A manager is near if its round trip is at most 1.5 times the
// shortest one, plus 3 ms. The sidecar measures a link before it moves there (home.go), and watches its own (badlink.go).
package guest

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// joinTimeout limits a first join, and rejoinWait is how long Join waits for a manager later.
	joinTimeout = 20 * time.Second
	rejoinWait  = 2 * time.Second
	// goodbyeTimeout limits Close. Without a goodbye the managers release the addresses later.
	goodbyeTimeout = time.Second
)

// ErrEnded is wrapped by the errors of a guest whose access has ended.
var ErrEnded = wire.ErrEnded

// IsToken reports whether s is meant as an invitation.
func IsToken(s string) bool { return wire.IsToken(s) }

// InvitationID checks a token and returns the ID of its invitation.
func InvitationID(token string) (string, error) {
	t, err := wire.ParseToken(token)
	if err != nil {
		return "", invalid(err)
	}
	return t.InvitationID(), nil
}

// Config describes a guest. It needs Token, or a Dir with an identity.
type Config struct {
	// Token is an invitation. Another invitation's identity in Dir is replaced once the join succeeds.
	Token string
	// Managers are HOST[:PORT] addresses to use instead of the token's.
	Managers []string
	// Dir keeps the identity. Without it the guest is ephemeral: its access ends with Close.
	Dir               string
	Hostname, Version string // for the managers' lists; Hostname's default is the machine's
	NoUDP             bool
	// Moves is for sidecars. They spread over the managers, and leave one that stops.
	Moves bool
	// Dial connects to a manager, in tests. nil: by TCP, directly or via HTTPS_PROXY.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	Log  *slog.Logger // nil discards
}

// A Client is a guest. All methods are safe for concurrent use.
type Client struct {
	cfg          Config
	log          *slog.Logger
	identity     *identity
	networks     *networks
	counters     wire.Counters
	held         heldPackets
	polling      polling
	conns        wire.Conntrack
	explanations explanations

	latest atomic.Pointer[session]                  // from before its hello
	ready  atomic.Pointer[session]                  // has resumed the endpoints; nil: none
	byAddr atomic.Pointer[map[netip.Addr]*Endpoint] // never changed once stored

	forgotten  atomic.Bool   // the managers answer, but have not known the invitation for forgottenAfter
	retry      chan struct{} // has an element if a manager is wanted now
	stop       context.CancelFunc
	goroutines sync.WaitGroup
	done       chan struct{}

	mu           sync.Mutex
	changed      chan struct{}           // closed and replaced when ready or err changes
	err          error                   // why there is no connection
	final        bool                    // err stays, and done is closed
	endpoints    map[string]*Endpoint    // by key
	replacements map[string]*Replacement // by service
}

// Join returns when a manager has welcomed the guest and the directories have arrived. A guest that has
// joined before is returned after two seconds without a manager too, and also if its access has ended:
// see [Client.Status]. ctx limits only the call.
func Join(ctx context.Context, cfg Config) (*Client, error) {
	id, err := openIdentity(&cfg)
	if err != nil {
		return nil, err
	}
	if cfg.Hostname == "" {
		cfg.Hostname, _ = os.Hostname() // the manager has a default
	}
	c := &Client{
		cfg: cfg, log: cmp.Or(cfg.Log, slog.New(slog.DiscardHandler)), identity: id, networks: newNetworks(),
		retry: make(chan struct{}, 1), done: make(chan struct{}), changed: make(chan struct{}),
		endpoints: make(map[string]*Endpoint), replacements: make(map[string]*Replacement),
	}
	c.polling.log = c.log
	c.networks.invited = func() []string { return id.welcome().Networks }
	c.byAddr.Store(new(map[netip.Addr]*Endpoint))
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	c.stop = stop
	rejoins := id.hasJoined()
	c.goroutines.Go(func() { c.run(running) })
	if rejoins {
		err = c.waitReadyFor(ctx, rejoinWait)
	}
	if !rejoins || !id.hasJoined() { // also if its access had ended, and it joins anew
		err = c.waitReadyFor(ctx, joinTimeout)
	}
	if err == nil || ctx.Err() == nil && id.hasJoined() && (cfg.Token == "" || c.Err() == nil) {
		return c, nil
	}
	_ = c.Close()
	return nil, cmp.Or(ctx.Err(), err)
}

// Close releases the guest's addresses and ends its goroutines.
func (c *Client) Close() error {
	_ = c.end(!c.identity.isSaved()) // the managers notice
	return nil
}

// Leave is like Close, and also ends the guest's access and forgets its identity.
func (c *Client) Leave() error {
	if err := c.end(true); err != nil && !errors.Is(err, ErrEnded) {
		c.log.Warn(`no manager was told that this guest has left: remove it with "ovnd guest rm" on a manager`, "error", err)
	}
	if c.cfg.Dir == "" {
		return nil
	}
	return Forget(c.cfg.Dir)
}

// end says goodbye, and stops everything. It returns an error if no manager has answered.
func (c *Client) end(leave bool) error {
	err := c.reason()
	c.setDisconnected(net.ErrClosed, true)
	if s := c.latest.Load(); s != nil && !s.hasEnded() {
		err = s.goodbye(leave)
	}
	c.stop()
	c.goroutines.Wait()
	return err
}

// Done returns a channel that is closed when the guest's access has ended, or it was closed.
func (c *Client) Done() <-chan struct{} { return c.done }

// Err returns why Done is closed, or nil.
func (c *Client) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.final {
		return nil
	}
	return c.err
}

// reason returns why there is no connection.
func (c *Client) reason() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		return noManager(errors.New("still connecting to " + strings.Join(c.identity.managers(), ", ")))
	}
	return c.err
}

// waitReady returns the connection, or why there is none when ctx ends.
func (c *Client) waitReady(ctx context.Context) (*session, error) {
	for {
		c.mu.Lock()
		s, changed, final := c.ready.Load(), c.changed, c.final
		c.mu.Unlock()
		switch {
		case final:
			return nil, c.reason()
		case s != nil && !s.hasEnded() && s == c.latest.Load(): // requests wait for the end of a move
			return s, nil
		}
		wakeup.Signal(c.retry)
		select {
		case <-changed:
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			return nil, c.reason()
		}
	}
}

func (c *Client) waitReadyFor(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := c.waitReady(ctx)
	return err
}

// setReady lets packets and requests use a connection.
func (c *Client) setReady(s *session) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.final || s.hasEnded() {
		return
	}
	c.ready.Store(s)
	c.err = nil
	c.announceLocked()
}

// setDisconnected records why there is no connection. After a final reason everything ends with it.
func (c *Client) setDisconnected(err error, final bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.final {
		return
	}
	c.ready.Store(nil)
	c.err, c.final = err, final
	c.announceLocked()
	if !final {
		return
	}
	for _, e := range c.endpoints {
		c.dropEndpointLocked(e, err)
	}
	for _, r := range c.replacements {
		c.dropReplacementLocked(r, err)
	}
	close(c.done)
}

func (c *Client) announceLocked() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// Store returns the directory: a snapshot for each network of the invitation that exists. Snapshots have
// no real VNI, no VTEPs or peers, and only endpoints with names.
func (c *Client) Store() *directory.Store { return c.networks.store }

// Connected reports whether packets reach a manager now.
func (c *Client) Connected() bool { return c.ready.Load() != nil }

// NetworkChanged checks the connection, or tries the managers at once.
func (c *Client) NetworkChanged() {
	if s := c.ready.Load(); s != nil {
		wakeup.Signal(s.suspect)
	}
	wakeup.Signal(c.retry)
}

// SetManager adds a manager's address, HOST[:PORT], which is tried first from now on.
func (c *Client) SetManager(hostport string) error {
	addr, err := wire.ManagerAddr(hostport)
	if err != nil {
		return err
	}
	defer c.NetworkChanged()
	return c.identity.addEntry(addr)
}

// Status describes a guest.
type Status struct {
	ID, Hostname, Invitation string
	InvitationID             string
	ExpiresAt                time.Time // zero: never
	// Networks, Replace and Allow are the lists in the invitation.
	Networks, Replace, Allow []string
	Managers                 []string // all known addresses
	Manager                  string   // of the connection; empty: there is none, and Err says why
	Err                      error
	Ended                    bool   // for good
	Forgotten                bool   // the managers do not know the invitation: they may have started a new swarm
	NoLeader                 bool   // the manager is cut off, or the swarm has no quorum
	BadLink                  string // what is wrong with a sidecar's link, as in "has a round trip of 200ms"; empty: nothing
	UDP                      bool   // packets travel in datagrams
	Cipher                   string // see [wire.Link.Cipher]
	RoundTrip                time.Duration
	Stats                    wire.Stats
}

// Status returns the guest's state. It asks nobody.
func (c *Client) Status() Status {
	w := c.identity.welcome()
	st := Status{
		ID: w.GuestID, Hostname: c.cfg.Hostname, Invitation: w.Invitation, ExpiresAt: w.Expires,
		Networks: slices.Clone(w.Networks), Replace: slices.Clone(w.Replace), Allow: slices.Clone(w.Allow), Managers: c.identity.managers(),
		InvitationID: c.identity.invitationID(), Ended: c.Err() != nil, Stats: c.counters.Stats(),
	}
	s := c.ready.Load()
	if s == nil {
		st.Err, st.Forgotten = c.reason(), c.forgotten.Load()
		return st
	}
	st.Manager, st.RoundTrip = s.manager, cmp.Or(s.link.RoundTrip(), s.firstRoundTrip)
	st.UDP, st.Cipher = s.link.UDP(), s.link.Cipher()
	st.NoLeader = s.noLeader.Load()
	if fault := s.fault.Load(); fault != nil {
		st.BadLink = fault.text
	}
	return st
}
