package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/netmon"
)

// startFirst starts the node from its state directory, or else as configured.
func (c *Cluster) startFirst(ctx context.Context) error {
	c.control.Lock()
	defer c.control.Unlock()

	if c.staysOutsideLocked() {
		c.log.Info("this node is in no swarm, because it has left its last one")
		return nil
	}
	sc, restored, err := c.firstConfigLocked()
	if err != nil {
		return err
	}
	if restored {
		err := c.startRestoredLocked(ctx, sc)
		if !errors.Is(err, errRemoved) || c.cfg.JoinAddr == "" {
			return err
		}
		if sc, _, err = c.firstConfigLocked(); err != nil { // start as a new node
			return err
		}
	}
	ctx, cancel := c.withStartTimeout(ctx, joinTimeoutError(sc.joinAddr))
	defer cancel()
	r, err := c.startLocked(ctx, sc)
	if err != nil {
		return err
	}
	if err := r.waitReady(ctx); err != nil {
		return errors.Join(err, c.abandonLocked(r))
	}
	if sc.joinAddr != "" {
		return nil
	}
	spec := swarm.Spec{Dispatcher: swarm.DispatcherConfig{HeartbeatPeriod: singleHeartbeat}}
	if err := c.applySpec(ctx, spec); err != nil {
		return errors.Join(err, c.abandonLocked(r))
	}
	return nil
}

// staysOutsideLocked reports whether this node has left its swarm before the restart and is not
// told to join another. It reads left from the state directory.
func (c *Cluster) staysOutsideLocked() bool {
	last, err := c.state.load() // firstConfig reports errors
	if err != nil || !last.Left || statedir.HasSwarmState(c.state.path) {
		return false
	}
	c.left = last
	return c.cfg.JoinAddr == ""
}

// firstConfigLocked returns the configuration for startFirst, and whether it comes from
// the state directory.
func (c *Cluster) firstConfigLocked() (sc startConfig, restored bool, err error) {
	restored, err = c.state.hasMembership()
	if err != nil {
		return sc, false, fmt.Errorf("state directory: %w", err)
	}
	if sc, err = c.planStart(restored); err != nil {
		return sc, restored, err
	}
	if !restored {
		if err := c.clearStateLocked(); err != nil { // an interrupted first start may have left files
			return sc, false, fmt.Errorf("state directory: %w", err)
		}
		return sc, false, nil
	}
	if c.awaited.Store(new(sc.awaited)); sc.awaited != "" {
		c.log.Warn("the node waits for an address", "address", sc.awaited)
	}
	if sc.former.IsValid() {
		c.log.Info("the node's address has changed since its last run", "address", sc.AdvertiseAddr, "former", sc.former)
	}
	return sc, true, nil
}

// planStart returns the configuration of a start, from the state directory (restored) or else from Config. It changes
// nothing, so [CheckStart] runs it too.
func (c *Cluster) planStart(restored bool) (sc startConfig, err error) {
	if restored {
		sc, err = c.restoredConfig()
	} else {
		sc, err = c.newConfig()
	}
	if err == nil {
		err = sc.completeAddrs()
	}
	return sc, err
}

// restoredConfig returns the saved configuration of a member, with the addresses that its machine has now.
func (c *Cluster) restoredConfig() (startConfig, error) {
	sc, err := c.state.load()
	if err != nil {
		return sc, err
	}
	c.takeJoinOption(&sc)
	sc.joinAddr, sc.Joining = sc.Joining, ""
	err = sc.resume(&c.cfg, c.towards(sc))
	return sc, err
}

// newConfig returns the configuration of a node that starts or joins a swarm.
func (c *Cluster) newConfig() (startConfig, error) {
	sc := startConfig{
		DataPathPort: c.cfg.DataPathPort, joinToken: c.cfg.JoinToken, availability: c.cfg.Availability,
		addrPool: c.cfg.DefaultAddrPool, subnetSize: c.cfg.SubnetSize,
	}
	if c.cfg.JoinAddr != "" {
		if err := checkToken(sc.joinToken); err != nil { // check this first: users may have swapped token and address
			return sc, err
		}
		sc.joinAddr, sc.JoinOption = statedir.ManagerAddr(c.cfg.JoinAddr), c.cfg.JoinAddr
	} else if last, err := c.state.load(); err == nil && last.Expelled {
		return sc, fmt.Errorf("%w. To start a new swarm, remove %s", errRemoved, c.state.file(startFile))
	}
	c.overrideAddrs(&sc)
	return sc, nil
}

// takeJoinOption makes a new address in --join the entry of a member.
func (c *Cluster) takeJoinOption(sc *startConfig) {
	switch {
	case c.cfg.JoinAddr == "":
	case !statedir.HasJoined(c.state.path, c.cfg.JoinToken, c.cfg.JoinAddr):
		c.log.Warn("ignoring --join: this node is in another swarm; leave that swarm first", "state", c.state.path)
	case c.cfg.JoinAddr != sc.JoinOption:
		sc.JoinedBy, sc.JoinOption = statedir.ManagerAddr(c.cfg.JoinAddr), c.cfg.JoinAddr
	}
}

// towards returns the manager whose route decides a member's default address; empty if it knows none.
func (c *Cluster) towards(sc startConfig) string {
	manager := cmp.Or(sc.joinAddr, c.state.otherPeer(sc.AdvertiseAddr))
	if _, err := netmon.AddrTowards(manager); err != nil && manager != "" && sc.JoinedBy != "" {
		return sc.JoinedBy
	}
	return manager
}

// renewAtStart replaces the expired certificate of a worker. One that is not valid yet does not fail the
// start: many machines set their clocks after they have booted, and watchCertificate handles the others.
func (c *Cluster) renewAtStart(ctx context.Context, sc startConfig) error {
	if !c.needsRenewal() || c.state.useSpare() || !c.state.validity().expired(time.Now()) {
		return nil
	}
	token, patience := c.joinToken(), time.Duration(0)
	if token != "" {
		patience = renewPatience
	}
	err := c.renewByManager(ctx, sc, token, patience)
	if errors.Is(err, errRemoved) {
		c.log.Warn("the managers have removed this node from the swarm: it joins as a new one")
		c.hooks.Left()
		return c.forgetMembership()
	}
	// The certificate may only seem expired. Without a network, NTP cannot have set the clock yet.
	if e, ok := errors.AsType[*certificateError](err); ok && (e.remedy == setClock || sc.offline) {
		c.log.Warn("the node waits for its clock to be set", "error", err)
		return nil
	}
	return err
}

func (c *Cluster) startRestoredLocked(ctx context.Context, sc startConfig) error {
	if err := c.renewAtStart(ctx, sc); err != nil {
		return err
	}
	r, err := c.startLocked(ctx, sc)
	if err != nil {
		return err
	}
	waitCtx, cancel := context.WithTimeout(ctx, restoreTimeout)
	defer cancel()
	err = r.waitReady(waitCtx)
	if err != nil && waitCtx.Err() != nil && ctx.Err() == nil {
		c.log.Warn("no manager answers: continuing with the last known state", "managers", c.Remotes())
		r.keepTrying()
		return nil
	}
	if errors.Is(err, errSwarmLocked) {
		return nil // until somebody unlocks it
	}
	if err != nil {
		return errors.Join(err, c.stopRunner(r))
	}
	c.awaitFirstLock(ctx)
	return nil
}

// startContext returns the context of an Init or Join. It ends after joinTimeout
// with the given cause, or when the node is stopped.
func (c *Cluster) startContext(timeout error) (context.Context, context.CancelFunc) {
	c.mu.RLock()
	parent := c.askedCtx
	c.mu.RUnlock()
	if parent == nil {
		parent = context.Background() // startLocked returns an error then
	}
	return c.withStartTimeout(parent, timeout)
}

// withStartTimeout returns a context that ends after joinTimeout. If the disk turns out to be slow then, the start
// gets the time for its syncs too.
func (c *Cluster) withStartTimeout(parent context.Context, timeout error) (context.Context, context.CancelFunc) {
	const slowSync, syncsOfStart = 200 * time.Millisecond, 60
	ctx, cancel := context.WithCancelCause(parent)
	timer := time.AfterFunc(joinTimeout, func() {
		began := time.Now()
		_ = c.state.syncLock() // the start reports an error
		if took := time.Since(began).Round(time.Millisecond); took > slowSync {
			c.log.Warn("the disk is slow: the start takes longer", "directory", c.state.path, "sync", took)
			backoff.Sleep(ctx, syncsOfStart*took)
			timeout = errors.Join(timeout, fmt.Errorf("the disk of %s needs %v for each sync: choose a faster one with --state-dir", c.state.path, took))
		}
		cancel(cmp.Or(timeout, context.DeadlineExceeded))
	})
	return ctx, func() { timer.Stop(); cancel(nil) }
}

// startLocked starts a SwarmKit node with the given configuration.
func (c *Cluster) startLocked(ctx context.Context, sc startConfig) (*runner, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	isMember, err := c.state.hasMembership()
	if err != nil {
		return nil, fmt.Errorf("state directory: %w", err)
	}
	if becomesManager := sc.joinAddr == "" && !isMember; becomesManager {
		if err := c.state.checkSpace(); err != nil {
			return nil, err
		}
	}
	if !isMember {
		sc.Left = c.left.Left // until it is ready
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.runCtx == nil {
		return nil, errors.New("the node is not running")
	}
	c.nodeState = NodeState{DataPathPort: sc.DataPathPort}
	c.tasks.begin()
	c.runner = newRunner(c, sc)
	if c.needsRenewal() {
		c.runner.keepTrying() // until the clock is set, or watchCertificate has a new certificate
	}
	c.wakeLocked()
	go c.runner.supervise(c.runCtx)
	return c.runner, nil
}

// abandonLocked stops a node whose first start or join failed, and empties its state
// directory for the next attempt.
func (c *Cluster) abandonLocked(r *runner) error {
	return errors.Join(c.stopRunner(r), c.clearStateLocked())
}

// clearStateLocked deletes the membership from the state directory. It keeps that this node has left
// a swarm.
func (c *Cluster) clearStateLocked() error {
	return c.state.clear(c.left)
}

// stopRunner stops the tasks and then r. Afterwards the node is in no swarm.
func (c *Cluster) stopRunner(r *runner) error {
	c.EndTasks(context.Background())
	err := r.stop()
	c.mu.Lock()
	c.runner = nil
	c.wakeLocked()
	c.mu.Unlock()
	return err
}
