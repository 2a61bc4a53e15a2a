package daemon

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/sidecar"
	"github.com/ovnd/ovnd/internal/util/backoff"
	"github.com/ovnd/ovnd/internal/util/syncs"
)

const (
	// fileInterval is the time between two readings of the token file. Polling follows every way in which platforms
	// replace a secret: Kubernetes swaps a link to a directory, and some network file systems send no events.
	fileInterval = 500 * time.Millisecond
	// An invitation that fails is tried again with exponential backoff between these delays.
	minRetryDelay = time.Second
	maxRetryDelay = 10 * time.Second
	// moveTimeout limits the join at another manager. The manager that stops waits only for some seconds.
	moveTimeout = 5 * time.Second
)

// Follow keeps the guest's access current until ctx ends, and then returns nil. It changes over to a new invitation
// in the token file, and to another manager if its own stops. When the access has ended, a sidecar with a token file
// waits for that file. Any other guest returns the reason once mayExit reports true. Until then it stays, so that
// its status can say why.
func (b *Backend) Follow(ctx context.Context, mayExit func() bool) error {
	f := follower{b: b}
	for {
		f.readFile(ctx)
		client := b.Client()
		ended, again := client.Done(), (<-chan time.Time)(nil)
		if err := client.Err(); err != nil {
			if errors.Is(err, net.ErrClosed) { // it has left
				<-ctx.Done()
				return nil
			}
			if !b.options.WaitsForInvitation() && mayExit() || b.options.WantsRestart() {
				return err
			}
			f.tellWaiting(client)
			f.resume(ctx, client)
			ended = nil
		}
		if ended == nil || b.options.TokenFile != nil {
			again = time.After(fileInterval)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ended:
		case <-again:
		case <-client.ManagerLeaves():
			b.moveToAnotherManager(ctx)
		}
	}
}

// A follower has the state of one call of [Backend.Follow].
type follower struct {
	b        *Backend
	failed   string // the last token that has not admitted the guest
	delay    *backoff.Backoff
	retryAt  time.Time
	told     *guest.Client // whose end is in the log
	resumes  int           // attempts since then
	resumeAt time.Time
}

// readFile changes over if the token file has another invitation than the current client's.
func (f *follower) readFile(ctx context.Context) {
	b := f.b
	inv, ok := b.otherInvitation()
	if !ok {
		b.refusal.Store(nil)
		return
	}
	if inv.Token == f.failed && time.Now().Before(f.retryAt) {
		return
	}
	attempt, cancel := b.whileInFile(ctx, inv.Token)
	defer cancel()
	next, err := b.Client().JoinWith(attempt, inv.Token, inv.Managers)
	if err == nil {
		b.log.Info("joined with the new invitation in the token file", "file", b.options.TokenFile.Path, "invitation", next.Status().Invitation)
		b.refusal.Store(nil)
		b.changeOver(ctx, next)
		return
	}
	if attempt.Err() != nil {
		return
	}
	if inv.Token != f.failed {
		b.log.Warn("cannot join with the new invitation in the token file: trying again", "file", b.options.TokenFile.Path, "error", err)
		f.failed, f.delay = inv.Token, backoff.New(minRetryDelay, maxRetryDelay)
	}
	b.refusal.Store(&err)
	f.retryAt = time.Now().Add(f.delay.Next())
}

func (f *follower) tellWaiting(client *guest.Client) {
	if f.told != client && f.b.options.WaitsForInvitation() {
		f.b.log.Warn("waiting for a new invitation in the token file", "file", f.b.options.TokenFile.Path)
	}
	if f.told != client {
		f.told, f.resumes, f.resumeAt = client, 0, time.Now().Add(minRetryDelay)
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
		f.b.changeOver(ctx, next)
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

// moveToAnotherManager joins a second time, so that the application is an instance at another manager before its
// present one stops. If that fails, the guest moves after the stop, as every guest does.
func (b *Backend) moveToAnotherManager(ctx context.Context) {
	attempt, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	next, err := b.Client().JoinElsewhere(attempt)
	if err != nil {
		if !syncs.Closed(ctx.Done()) {
			b.log.Warn("the manager stops, and no other one admits this sidecar before that", "error", err)
		}
		return
	}
	b.log.Info("the manager stops: moving to another one", "manager", next.Status().Manager)
	b.changeOver(ctx, next)
}

// Forwarder returns what opens the forwards of `up --forward`.
func (b *Backend) Forwarder() sidecar.Forwarder {
	return sidecar.Forwarder{Open: b.OpenForward, Services: b.Services, Log: b.log}
}
