package daemon

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// fileInterval is the time between two readings of the token file. Polling follows every way in which platforms
	// replace a secret: Kubernetes swaps a link to a directory, and some network file systems send no events.
	fileInterval = 500 * time.Millisecond
	// An invitation that fails is tried again with exponential backoff between these delays.
	minRetryDelay = time.Second
	maxRetryDelay = 10 * time.Second
)

// Follow keeps the guest's access current until ctx ends, and then returns nil. It changes over to a new invitation
// in the token file. When the access has ended, a sidecar with a token file
// waits for that file. Any other guest returns the reason once mayExit reports true. Until then it stays, so that
// its status can say why.
func (b *Backend) Follow(ctx context.Context, mayExit func() bool) error {
	f := follower{b: b}
	defer f.dropCandidate()
	if b.options.IsSidecar {
		var watching sync.WaitGroup
		defer watching.Wait()
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		watching.Go(func() { b.watchForwards(ctx) })
	}
	for {
		f.readFile(ctx)
		client := b.Client()
		ended, again := client.Done(), (<-chan time.Time)(nil)
		if err := client.Err(); err != nil {
			if errors.Is(err, net.ErrClosed) { // it has left
				<-ctx.Done()
				return nil
			}
			if !b.options.WaitsForInvitation() && mayExit() {
				return err
			}
			f.tellWaiting(client)
			f.resume(ctx, client)
			ended = nil
		}
		if ended == nil || b.options.TokenFile != nil {
			again = wakeup.AlignedAfter(fileInterval)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ended:
		case <-again:
		}
	}
}

// A follower has the state of one call of [Backend.Follow].
type follower struct {
	b         *Backend
	token     string    // in the file, if the guest does not use it yet
	candidate *link     // has joined by it as a second guest; may be nil
	connected time.Time // when the current client last had a manager
	delay     *backoff.Backoff
	retryAt   time.Time
	told      *guest.Client // whose end is in the log
	resumes   int           // attempts since then
	resumeAt  time.Time
}

// readFile changes over if the token file has another invitation than the current client's.
func (f *follower) readFile(ctx context.Context) {
	b := f.b
	if b.Client().Connected() {
		f.connected = time.Now()
	}
	inv, ok := b.otherInvitation()
	if !ok || inv.Token != f.token {
		f.dropCandidate()
		b.refusal.Store(nil)
		f.token, f.delay, f.retryAt = inv.Token, backoff.New(minRetryDelay, maxRetryDelay), time.Time{}
	}
	if !ok || time.Now().Before(f.retryAt) {
		return
	}
	attempt, cancel := b.whileInFile(ctx, inv.Token)
	defer cancel()
	switch err := f.adopt(attempt, inv); {
	case err == nil:
		b.log.Info("joined with the new invitation in the token file", "file", b.options.TokenFile.Path, "invitation", b.Client().Status().Invitation)
		b.refusal.Store(nil)
	case attempt.Err() == nil:
		if b.refusal.Swap(&err) == nil {
			b.log.Warn("cannot use the new invitation in the token file: trying again", "file", b.options.TokenFile.Path, "error", err)
		}
		f.retryAt = time.Now().Add(f.delay.Next())
	}
}

// adopt makes the guest use an invitation, as the same guest if that is possible.
func (f *follower) adopt(ctx context.Context, inv sidecar.Invitation) error {
	b := f.b
	current, working := b.Client(), b.workingForwards(ctx)
	if f.candidate == nil {
		err := current.Renew(ctx, inv.Token, inv.Managers, slices.Sorted(maps.Keys(b.services)))
		if err == nil {
			b.forwards.suspect(working)
		}
		if !errors.Is(err, guest.ErrJoinAnew) {
			return err
		}
		next, err := current.JoinWith(ctx, inv.Token, inv.Managers)
		if err != nil {
			return err
		}
		f.candidate = b.newLink(next)
	}
	if err := f.candidate.client.Err(); err != nil {
		f.dropCandidate()
		return err
	}
	// The candidate is tested only while the current link works. Any link is better than a dead one.
	if current.Err() == nil && time.Since(f.connected) < deadAbsence {
		if err := b.tryLink(ctx, f.candidate, working); err != nil {
			return err // the candidate stays, because each join would use the invitation once more
		}
	}
	f.candidate.client.Displace(current)
	b.changeOver(ctx, f.candidate)
	f.candidate = nil
	return nil
}

func (f *follower) dropCandidate() {
	if l := f.candidate; l != nil {
		f.candidate = nil
		f.b.Client().Displace(l.client)
		l.discard()
	}
}

func (f *follower) tellWaiting(client *guest.Client) {
	if f.told != client && f.b.options.WaitsForInvitation() {
		f.b.log.Warn("waiting for a new invitation in the token file", "file", f.b.options.TokenFile.Path)
	}
	if f.told != client {
		f.told, f.resumes, f.resumeAt = client, 0, time.Now().Add(minRetryDelay)
		f.retryAt = time.Time{} // now any invitation is better
	}
}

// resume asks for about an hour whether an invitation has really expired. A manager may have booted with a wrong clock.
func (f *follower) resume(ctx context.Context, client *guest.Client) {
	const maxResumes = 64
	if f.resumes == maxResumes || time.Now().Before(f.resumeAt) {
		return
	}
	f.resumes++
	f.resumeAt = time.Now().Add(backoff.Delay(minRetryDelay, time.Minute, f.resumes))
	if next := client.Resume(ctx); next != nil {
		f.b.log.Info("this guest has access again")
		f.b.changeOver(ctx, f.b.newLink(next))
	}
}

// otherInvitation returns the invitation in the token file, unless the guest uses that already.
func (b *Backend) otherInvitation() (inv sidecar.Invitation, ok bool) {
	if b.options.TokenFile == nil {
		return inv, false
	}
	inv, ok = b.options.TokenFile.Read()
	return inv, ok && !b.Client().HasInvitation(inv.Token)
}

// whileInFile returns a context that ends when the file has another token. A join with a wrong one may take 20 s, and
// must not delay its correction.
func (b *Backend) whileInFile(ctx context.Context, token string) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for backoff.Sleep(ctx, fileInterval) {
			if inv, ok := b.options.TokenFile.Read(); ok && inv.Token != token {
				cancel()
			}
		}
	}()
	return ctx, cancel
}

// Forwarder returns what opens the forwards of `up --forward`.
func (b *Backend) Forwarder() sidecar.Forwarder {
	return sidecar.Forwarder{Open: b.OpenForward, Services: b.Services, Log: b.log}
}
