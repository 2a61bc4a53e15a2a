package proxy

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// A Forward connects the clients of one listener to one destination.
type Forward struct {
	Dial    func(ctx context.Context) (net.Conn, error)
	Anybody bool         // false: only processes of this user
	Log     *slog.Logger // nil discards
	// Refused is called with the reason when a client is refused. It must not block.
	Refused func(error)
	// Drops is as in [Config].
	Drops *drops.Counters

	once  sync.Once
	conns connections
}

func (f *Forward) init() {
	f.once.Do(func() {
		f.Log = cmp.Or(f.Log, slog.New(slog.DiscardHandler))
		if f.Refused == nil {
			f.Refused = func(error) {}
		}
		f.conns.init()
	})
}

// Active returns how many clients are connected, or for UDP have a flow.
func (f *Forward) Active() int {
	f.init()
	return f.conns.count()
}

// Serve accepts clients from ln until ctx ends. Then it closes ln, cuts every connection, and
// returns nil when their goroutines have ended. It resets the connections of clients that
// it refuses or cannot connect.
func (f *Forward) Serve(ctx context.Context, ln net.Listener) error {
	f.init()
	return accept(ctx, ln, &f.conns, f.Log, func(ctx context.Context, c net.Conn) {
		splice.SetAbortive(c, true) // the client cannot tell that the dial is still under way
		if !f.Anybody && !OwnProcess(c) {
			f.refuse(c, errors.New(cmp.Or(UserCheckLimit(), "the connection does not belong to a process of this user, or was closed before ovnd could check its owner")))
			return
		}
		far, err := dialFor(ctx, c, f.Dial)
		if err != nil {
			f.refuse(c, err)
			return
		}
		defer cutWith(ctx, far)()
		Splice(c, far)
	})
}

func (f *Forward) refuse(c net.Conn, err error) {
	f.Log.Warn("connection reset", "client", c.RemoteAddr(), "error", err)
	f.Refused(err)
	splice.Reset(c)
}

// connections counts and bounds those of one server.
type connections struct {
	slots  chan struct{} // taken by connections, and by listeners that wait for one
	active atomic.Int64
}

func (c *connections) init() { c.slots = make(chan struct{}, maxConnections) }

func (c *connections) count() int { return int(c.active.Load()) }

// accept calls serve for each connection on a goroutine of its own, until ctx ends. Then it
// closes the listener, cuts all connections, and returns after all calls of serve.
func accept(ctx context.Context, ln net.Listener, conns *connections, log *slog.Logger, serve func(context.Context, net.Conn)) error {
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	slots := conns.slots
	stop := context.AfterFunc(ctx, func() { _ = ln.Close() })
	defer func() {
		cancel()
		stop()
		_ = ln.Close()
		work.Wait()
	}()
	for {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return nil
		}
		c, err := serving.Accept(ctx, budget.Proxy, ln.Accept, log)
		if err != nil {
			<-slots
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		conns.active.Add(1)
		work.Go(func() {
			defer func() {
				conns.active.Add(-1)
				<-slots
			}()
			defer splice.Cut(c)
			defer context.AfterFunc(ctx, func() { splice.Cut(c) })()
			serve(ctx, c)
		})
	}
}
