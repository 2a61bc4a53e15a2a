package gateway

import (
	"context"
	"crypto/rand"
	"sync/atomic"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/model"
)

// A manager that was paused, cut off or restarted has an old copy of raft, and may still believe in its old leader.
// By that copy, guests that have moved to other managers look dead, and their leases unused. So before a manager takes
// anything from a guest, or tells it that something is gone, it passes a barrier: it writes a record, and waits until
// its registry has that write. Raft keeps its order, so the registry then has all earlier writes too.

// currentFor is how long the registry counts as current after a barrier. Callers within that time share one write.
const currentFor = time.Second

// A barrier has the state of [Gateway.catchUp].
type barrier struct {
	writing chan struct{}             // has an element during a write
	passed  atomic.Pointer[time.Time] // when the last successful write began; nil: there was none
}

// catchUp returns nil when the registry has all that raft had committed currentFor before the call.
func (g *Gateway) catchUp(ctx context.Context) error {
	called := time.Now()
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	select {
	case g.barrier.writing <- struct{}{}:
		defer func() { <-g.barrier.writing }()
	case <-ctx.Done():
		return errBehind
	}
	isAlone := len(g.views.current().outline.Managers) == 1 // so nobody else has written since
	switch passed := g.barrier.passed.Load(); {
	case !g.cfg.Swarm.HasLeader():
		return errBehind
	case passed != nil && (isAlone || called.Sub(*passed) < currentFor):
		return nil
	}
	began := time.Now()
	if err := g.writeBarrier(ctx); err != nil {
		return err
	}
	g.barrier.passed.Store(&began)
	return nil
}

func (g *Gateway) writeBarrier(ctx context.Context) error {
	if exists := func() bool { return g.registry.lastBarrier().ID != "" }; !exists() {
		_, err := g.cfg.Swarm.CreateRecord(ctx, barrierName, []byte(`""`))
		if err != nil && !cerrdefs.IsAlreadyExists(err) {
			return err
		}
		// Creating the record is a barrier too. If another manager was first, this one still needs a write of its own.
		if behind := g.registry.waitFor(ctx, exists); err == nil || behind != nil {
			return behind
		}
	}
	return g.update(ctx, func() (model.Record, any) { return g.registry.lastBarrier(), rand.Text() })
}

// awaitStart keeps guests waiting while a manager that has started applies its log. After certainAfter it serves them
// with what it has, because guests have to work without a quorum.
func (g *Gateway) awaitStart(ctx context.Context) error {
	if age, _ := g.registry.age(); age >= certainAfter || g.barrier.passed.Load() != nil {
		return nil
	}
	return g.catchUp(ctx)
}
