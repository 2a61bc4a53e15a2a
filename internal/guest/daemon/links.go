package daemon

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/endpoint"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/util/backoff"
)

// A guest changes over to a new invitation or manager without losing a request, because for a while it is two guests.
// Stopping one and starting the other would close the forwards' ports, and leave the service without this instance.
//
//  1. The new client joins, while the old one serves.
//  2. The new link becomes the current one. Listeners belong to the hub and stay open, and each of their new
//     connections takes the current link.
//  3. The application becomes an instance on the new link. A second after that is ready, the old instance drains.
//  4. The old link closes after its last connection, or with its access.

const (
	// maxFormerLinks limits the links in step 4. One more closes the oldest, with its connections.
	maxFormerLinks = 4
	// formerInterval is the time between two looks at such a link.
	formerInterval = 100 * time.Millisecond
	// formerAbsence is how long it may be without a manager. Its swarm may be gone for good, and then the application
	// has to learn that its connections are dead.
	formerAbsence = 10 * time.Second
)

// A link is one client with all that depends on its addresses.
type link struct {
	client   *guest.Client
	stacks   *endpoint.Stacks
	sidecars *Sidecars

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

// changeOver makes next the current client. Only the goroutine of Follow calls it.
func (b *Backend) changeOver(ctx context.Context, next *guest.Client) {
	old, l := b.link(), b.newLink(next)
	_ = b.startApps(ctx, l) // the status shows an error, and the old instance stays
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ctx.Err() != nil { // Close has the old link only
		l.sidecars.Stop()
		l.stacks.Close()
		_ = next.Close() // the managers notice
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
	connected := time.Now()
	keepWhile := func(needed func() bool) {
		for needed() && l.client.Err() == nil && time.Since(connected) < formerAbsence && backoff.Sleep(l.ctx, formerInterval) {
			if l.client.Connected() {
				connected = time.Now()
			}
		}
	}
	keepWhile(func() bool { return !b.link().sidecars.covers(l.sidecars) })
	// Gossip has to bring the new instance to all nodes first. And a connection may just have chosen this link.
	covered := time.Now()
	keepWhile(func() bool { return time.Since(covered) < drainDelay })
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

// SidecarStates says whether each application gets connections. During a changeover a former link may still serve it.
func (b *Backend) SidecarStates() []types.SidecarState {
	links := b.allLinks()
	states := links[0].sidecars.States()
	for _, l := range links[1:] {
		for i, former := range l.sidecars.States() {
			if !states[i].Ready && former.Ready && l.client.Connected() {
				if states[i].Error != "" {
					former.Warning = "only the former invitation still serves it: " + states[i].Error
				}
				states[i] = former
			}
		}
	}
	return states
}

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
