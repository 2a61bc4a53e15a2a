package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca/keyutils"
	"github.com/moby/swarmkit/v2/manager/encryption"
)

// unlockTimeout is the time limit for the start of a node after it was unlocked.
const unlockTimeout = 20 * time.Second

// GetUnlockKey returns the unlock key of a swarm with autolock, otherwise an empty
// string.
func (a *swarmAPI) GetUnlockKey() (string, error) {
	if _, err := a.controlClient(); err != nil {
		return "", err
	}
	explainLeader := a.leaderExplainer(context.Background())
	key, err := a.handOutKey()
	if err != nil || len(key) == 0 {
		return "", explainLeader(err)
	}
	return encryption.HumanReadableKey(key), nil
}

// askUnlockKey requests the key that encrypts this manager's TLS key from the managers.
// It is nil without autolock.
func (l *localNode) askUnlockKey(timeout time.Duration) (*swarmapi.GetUnlockKeyResponse, error) {
	r, _ := l.current()
	conn := r.snapshot().conn
	if conn == nil {
		return nil, errManagerNotReady
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return swarmapi.NewCAClient(conn).GetUnlockKey(ctx, &swarmapi.GetUnlockKeyRequest{})
}

// UnlockSwarm starts a manager whose TLS key is encrypted. The unlock key is kept only
// in this process.
func (a *swarmAPI) UnlockSwarm(req swarm.UnlockRequest) error {
	r, _ := a.current()
	if r == nil {
		return errNoSwarm
	}
	if !errors.Is(r.snapshot().err, errSwarmLocked) {
		return errNotLocked
	}
	key, err := encryption.ParseHumanReadableKey(req.UnlockKey)
	if err != nil {
		return errWrongUnlockKey
	}
	ctx, cancel := context.WithTimeoutCause(context.Background(), unlockTimeout, errManagerNotReady)
	defer cancel()
	a.state.setUnlockKey(key)
	r.update(func(s *runnerState) { s.err = nil })
	select {
	case r.unlocked <- struct{}{}:
	case <-r.done:
		return errNoSwarm
	case <-ctx.Done(): // another key is being tried
		return context.Cause(ctx)
	}
	if err := r.waitReady(ctx); !errors.Is(err, errSwarmLocked) {
		return err
	}
	return fmt.Errorf("%w: a manager that was down when the key changed needs the former key", errWrongUnlockKey)
}

// waitUnlocked waits for the next attempt to unlock the node. It returns false if the
// node must stop.
func (r *runner) waitUnlocked(ctx context.Context) bool {
	r.c.log.Warn("the swarm is locked: this node waits for `docker swarm unlock`")
	select {
	case <-r.unlocked:
		return true
	case <-r.stopped:
	case <-ctx.Done():
	}
	return false
}

// setUnlockKey stores the key that encrypts the node's TLS key.
func (d *stateDir) setUnlockKey(key []byte) { d.key.Store(&key) }

// unlockKey returns the key from setUnlockKey, or nil.
func (d *stateDir) unlockKey() []byte {
	if key := d.key.Load(); key != nil {
		return *key
	}
	return nil
}

// startKey returns the unlock key for a start of SwarmKit. It is nil if the node's TLS key
// is not encrypted, as after the end of autolock: SwarmKit would call any key invalid.
func (d *stateDir) startKey() []byte {
	if block := readPEM(d.certPaths().Node.Key); block != nil && !keyutils.IsEncryptedPEMBlock(block) {
		return nil
	}
	return d.unlockKey()
}
