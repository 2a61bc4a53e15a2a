package daemon

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
)

// A guest changes over to another swarm without losing a request, because for a while it is two guests. Stopping one
// and starting the other would close the forwards' ports. See [guest.ErrJoinAnew] for the other cases that need this.
//
//  1. The new client joins, while the old one serves.
//  2. The new link shows that it can do what the old one does: the forwards work, and the applications are instances.
//  3. It becomes the current one. Listeners belong to the hub and stay open, and each of their new connections takes
//     the current link. The old instances drain.
//  4. The old link closes after its last connection, or with its access.

const (
	// maxFormerLinks limits the links in step 4. One more closes the oldest, with its connections.
	maxFormerLinks = 64
	// formerInterval is the time between two looks at such a link.
	formerInterval = 100 * time.Millisecond
	// formerAbsence is how long it may be without a manager: as long as a swarm keeps an ephemeral guest's addresses.
	formerAbsence = 2 * time.Minute
	// deadAbsence is the same if it has had no manager since the changeover. Its swarm is probably gone, and the
	// application has to learn that its connections are dead.
	deadAbsence = 10 * time.Second
)

// A link is one client with all that depends on its addresses.
type link struct {
	client   *guest.Client
	stacks   *endpoint.Stacks
	sidecars *Sidecars
	noRoom   atomic.Pointer[error] // why the forwards have no address; nil: they have

	ctx   context.Context // ends when the link has to close
	close context.CancelFunc
}

// Sandboxes are a node's users of a client, beside the backend's own.
type Sandboxes interface {
	// Release makes new sandboxes use current instead of former. It reports false while some still need former.
	Release(former, current *guest.Client) bool
}

// SetSandboxes must be called before [Backend.Follow].
func (b *Backend) SetSandboxes(s Sandboxes) { b.sandboxes = s }

func (b *Backend) newLink(c *guest.Client) *link {
	l := &link{client: c, stacks: endpoint.NewStacks(c, c.Attach, b.log), sidecars: newSidecars()}
	l.ctx, l.close = context.WithCancel(b.ctx)
	return l
}

// watchEnd ends the sessions with the access of the current link, unless the guest waits for another invitation.
func (b *Backend) watchEnd(l *link) {
	b.work.Go(func() {
		select {
		case <-l.client.Done():
			if b.link() == l && !b.options.WaitsForInvitation() {
				b.End(l.client.Err())
			}
		case <-l.ctx.Done():
		}
	})
}

func (b *Backend) link() *link { return b.current.Load() }

// Client returns the client that carries new connections.
func (b *Backend) Client() *guest.Client { return b.link().client }

// allLinks returns the current link, and then the former ones.
func (b *Backend) allLinks() []*link {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]*link{b.link()}, b.former...)
}

// discard closes a link that has never been the current one.
func (l *link) discard() {
	l.sidecars.Stop()
	l.stacks.Close()
	_ = l.client.Close() // the managers notice
	l.close()
}

// tryLink does step 2 for the forwards that work on the current link.
func (b *Backend) tryLink(ctx context.Context, l *link, forwards []types.ProxyState) error {
	for _, p := range forwards {
		if err := l.checkForward(ctx, p); err != nil {
			return err
		}
	}
	_ = b.startApps(ctx, l) // their states have the errors
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for {
		if err := l.sidecars.covers(b.link().sidecars); err == nil || !backoff.Sleep(ctx, drainPoll) {
			return err
		}
	}
}

// changeOver makes l the current link. Only the goroutine of Follow calls it.
func (b *Backend) changeOver(ctx context.Context, l *link) {
	old, next := b.link(), l.client
	_ = b.startApps(ctx, l) // the status shows an error
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ctx.Err() != nil { // Close has the old link only
		l.discard()
		return
	}
	b.current.Store(l)
	b.watchEnd(l)
	b.names.Follow(next.Store())
	if b.dns != nil {
		b.dns.Follow(next.Store())
	}
	if b.former = append(b.former, old); len(b.former) > maxFormerLinks {
		b.former[len(b.former)-1-maxFormerLinks].close()
	}
	b.work.Go(func() { b.retire(old) })
}

// retire does the steps 3 and 4 for a former link.
func (b *Backend) retire(l *link) {
	deadline := time.Now().Add(deadAbsence)
	keepWhile := func(needed func() bool) {
		for needed() && l.client.Err() == nil && time.Now().Before(deadline) && backoff.Sleep(l.ctx, formerInterval) {
			if l.client.Connected() {
				deadline = time.Now().Add(formerAbsence)
			}
		}
	}
	// Gossip has to bring the new instance to all nodes first. And a connection may just have chosen this link.
	began := time.Now()
	keepWhile(func() bool { return time.Since(began) < drainDelay })
	l.sidecars.drain()
	keepWhile(func() bool { return !l.sidecars.hasEnded() || l.stacks.Busy() })
	l.sidecars.Stop()
	l.stacks.Close()
	for b.sandboxes != nil && !b.sandboxes.Release(l.client, b.Client()) && backoff.Sleep(b.ctx, fileInterval) { //nolint:revive // it only waits
	}
	_ = l.client.Close() // the managers notice
	l.close()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.former = slices.DeleteFunc(b.former, func(other *link) bool { return other == l })
}

// SidecarStates says whether each application gets connections.
func (b *Backend) SidecarStates() []types.SidecarState { return b.link().sidecars.States() }

// Drain stops the traffic to the applications, and returns when their connections have ended or the drain timeout has
// passed. Forwards and the proxy work meanwhile, and for the stop delay in any case. Further calls do nothing.
func (b *Backend) Drain() {
	b.draining.Do(func() {
		b.options.Life.SetStopping()
		links, delay := b.allLinks(), b.options.StopDelay
		if b.Client().Err() != nil {
			delay = 0 // nothing works any more
		}
		var all sync.WaitGroup
		for _, l := range links {
			all.Go(func() {
				ctx, cancel := context.WithTimeout(context.Background(), delay+b.options.Drain())
				defer cancel()
				l.sidecars.stopAfter(ctx, delay)
				for len(b.options.Forwards) > 0 && l.stacks.Dialed() > 0 && backoff.Sleep(ctx, drainPoll) { //nolint:revive // it only waits
				}
			})
		}
		all.Wait()
	})
}
