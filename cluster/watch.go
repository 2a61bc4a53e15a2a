package cluster

import (
	"context"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/aligned"
	"github.com/ovnd/ovnd/internal/syncs"
)

// Actions on the swarm's objects.
const (
	onCreate = swarmapi.WatchActionKindCreate
	onUpdate = swarmapi.WatchActionKindUpdate
	onRemove = swarmapi.WatchActionKindRemove
)

// whileManager calls follow with the connection to the local manager, and again after
// follow has returned, until ctx ends. While this node is no manager it calls otherwise
// instead, which may be nil. subject names what follow watches, for the log.
func (l *localNode) whileManager(ctx context.Context, subject string, follow func(context.Context, *grpc.ClientConn) error, otherwise func()) {
	for {
		r, changed := l.current()
		if conn := r.snapshot().conn; conn != nil {
			if err := follow(ctx, conn); err != nil && ctx.Err() == nil {
				l.log.Debug("cannot watch the swarm", "subject", subject, "error", err)
			}
		} else if otherwise != nil {
			otherwise()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-aligned.After(time.Second): // only the stream broke: try again
		}
	}
}

// onChanges calls f at once, and again after actions on objects of a kind, until f
// fails or the stream breaks. All changes during one call lead to one more call.
func onChanges(ctx context.Context, conn *grpc.ClientConn, kind string, actions swarmapi.WatchActionKind, f func(swarmapi.ControlClient) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stream, err := swarmapi.NewWatchClient(conn).Watch(ctx, &swarmapi.WatchRequest{
		Entries: []*swarmapi.WatchRequest_WatchEntry{{Kind: kind, Action: actions}},
	})
	if err != nil {
		return err
	}
	changed := make(chan struct{}, 1)
	go func() {
		for {
			// The first message is empty. It means that all later changes will be delivered.
			if _, err := stream.Recv(); err != nil {
				cancel(err)
				return
			}
			syncs.Signal(changed)
		}
	}()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-changed:
		}
		if err := f(swarmapi.NewControlClient(conn)); err != nil {
			return err
		}
	}
}
