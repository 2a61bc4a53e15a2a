package discovery

import (
	"errors"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// Other nodes take a claim with a lower number for a replay, so the numbers grow also if the clock was set back.
func TestSequenceAfterClockWasAhead(t *testing.T) {
	d := &Discovery{cfg: Config{StateDir: t.TempDir(), Log: slog.Default()}}
	ahead := d.firstSequence()
	synctest.Test(t, func(t *testing.T) { // in the year 2000
		if next := d.firstSequence(); next <= ahead {
			t.Errorf("a run begins at %d, after one that began at %d", next, ahead)
		}
	})
}

// A member whose clock was ahead has given its Lamport time to all. A node's next run still outranks its last one,
// before it hears from any other node.
func TestTableTimeAfterClockWasAhead(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		ahead := uint64(time.Now().AddDate(0, 0, 40).UnixMicro())
		var first sync.Once
		nodes := startNodes(t, 2, func(d *Discovery) { first.Do(func() { d.cfg.tableTime = ahead }) })
		for i, n := range nodes {
			n.join(0)
			n.add(0, i+1)
		}
		nodes[1].waitFor(0, 1)
		dir := nodes[1].cfg.StateDir
		waitBeyond := func(last uint64) (saved uint64) {
			eventually.True(t, "the node has saved a later time", func() bool { return load(filepath.Join(dir, tableTimeFile), &saved) == nil && saved > last })
			return saved
		}
		last := waitBeyond(ahead)
		for _, n := range nodes {
			n.stop()
		}
		startNode(t, nodes[1].addr(), dir)
		waitBeyond(last)
	})
}

// A revocation that a wrong clock has made seem invalid counts later.
func TestRevocationAfterWrongClock(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		swarm, nodes := newTestSwarm(t), startNodes(t, 2)
		var refused, isRight, revoked atomic.Bool
		nodes[1].OnRevocations(func(r crypto.Revocation) (string, error) {
			if !isRight.Load() {
				refused.Store(true)
				return "", errors.New("expired")
			}
			return swarm.verify(r)
		}, func([]string) { revoked.Store(true) })
		if err := nodes[0].PublishRevocations([]crypto.Revocation{swarm.revocation("manager", "gone")}); err != nil {
			t.Fatal(err)
		}
		nodes[0].identify(swarm, "manager", new(sessions))
		eventually.True(t, "the revocation has arrived", refused.Load)
		time.Sleep(time.Minute)
		isRight.Store(true)
		nodes[1].mu.Lock()
		nodes[1].revoked.readAt = nodes[1].revoked.readAt.AddDate(0, 0, 40) // as the wrong clock has shown it
		nodes[1].mu.Unlock()
		eventually.True(t, "the node is revoked", revoked.Load)
	})
}
