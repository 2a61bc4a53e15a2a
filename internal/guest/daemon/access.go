package daemon

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/ovnd/ovnd/internal/sidecar"
	"github.com/ovnd/ovnd/internal/util/backoff"
)

// endedInterval is the time between two looks for a reason to stop, once a guest's access has ended.
const endedInterval = time.Second

// An EndedError stops a guest whose access has ended.
type EndedError struct{ Cause error }

func (e EndedError) Error() string { return e.Cause.Error() }
func (e EndedError) Unwrap() error { return e.Cause }

// AwaitEnd returns an [EndedError] when the guest's access has ended, and it has a new invitation or mayExit
// reports true. Otherwise the guest stays, so that its status can say why. It returns nil when ctx ends.
func (b *Backend) AwaitEnd(ctx context.Context, options *sidecar.Options, mayExit func() bool) error {
	select {
	case <-b.client.Done():
	case <-ctx.Done():
		return nil
	}
	if errors.Is(b.client.Err(), net.ErrClosed) { // it has left
		<-ctx.Done()
		return nil
	}
	for {
		invited := options.HasNewInvitation != nil && options.HasNewInvitation()
		if invited || mayExit() {
			return EndedError{b.client.Err()}
		}
		if !backoff.Sleep(ctx, endedInterval) {
			return nil
		}
	}
}

// Forwarder returns what opens the forwards of `up --forward`.
func (b *Backend) Forwarder() sidecar.Forwarder {
	return sidecar.Forwarder{Open: b.OpenForward, Services: b.Services, Log: b.log}
}
