package cli

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
)

const (
	// quickJoin is the time after which `up` and `swarm join` check whether the manager
	// accepts connections.
	quickJoin = 500 * time.Millisecond
	// joinNoticeDelay is the time after which they print that they wait for a manager that
	// does.
	joinNoticeDelay = 3 * time.Second
)

// WhileJoining calls join. Meanwhile it prints which manager the node waits for, if that
// takes long.
func (c *CLI) WhileJoining(ctx context.Context, manager string, join func() error) error {
	if c.Remote() {
		return join() // what this machine reaches says nothing about that one
	}
	var notice sync.WaitGroup
	defer notice.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	notice.Go(func() { c.tellWaiting(ctx, manager) })
	return join()
}

// tellWaiting prints that the node waits for its manager: soon if nothing answers there, and
// otherwise after joinNoticeDelay. It prints nothing if ctx ends before.
func (c *CLI) tellWaiting(ctx context.Context, manager string) {
	if !backoff.Sleep(ctx, quickJoin) {
		return
	}
	if manager == "" { // a guest tries the addresses that it knows
		if backoff.Sleep(ctx, joinNoticeDelay) {
			fmt.Fprintln(c.Err, "Waiting for a manager at the invitation's addresses")
		}
		return
	}
	addr := statedir.ManagerAddr(manager)
	conn, err := httpconnect.Dial(ctx, addr, func(ctx context.Context) (net.Conn, error) {
		dialer := net.Dialer{Timeout: joinNoticeDelay}
		return dialer.DialContext(ctx, "tcp", addr)
	})
	why := ""
	if err == nil {
		_ = conn.Close() // nothing was written
		backoff.Sleep(ctx, joinNoticeDelay)
	} else if proxy, _ := httpconnect.Proxy(addr); proxy != nil {
		why = fmt.Sprintf(", which does not answer yet (%v)", err)
	} else if op, ok := errors.AsType[*net.OpError](err); ok {
		why = fmt.Sprintf(", which does not answer yet (%v)", op.Err)
	}
	if ctx.Err() == nil {
		fmt.Fprintf(c.Err, "Waiting for the manager at %s%s\n", manager, why)
	}
}
