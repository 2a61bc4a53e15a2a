package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/moby/moby/client"
)

// Silence is the time after which a command says that the node does not answer.
var Silence = 5 * time.Second

// WatchSilence tells the user if the node does not answer while a command runs: its process is
// stopped, or the machine is overloaded. The command goes on waiting, because the answer may
// still come. Call the returned function when the command has ended.
func (c *CLI) WatchSilence(ctx context.Context) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		select {
		case <-ctx.Done():
			return
		case <-time.After(Silence):
		}
		if !c.asks.Load() || c.Remote() {
			return
		}
		api, err := c.Docker()
		if err != nil {
			return // the command reports it
		}
		defer api.Close() //nolint:errcheck // nothing was written
		asked, stop := context.WithTimeout(ctx, Silence)
		defer stop()
		if _, err := api.Ping(asked, client.PingOptions{}); errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
			host, _ := c.APIHost() // docker has resolved it
			fmt.Fprintf(c.Err, "The node at %s accepts connections but does not answer: its process may be stopped (\"kill -CONT PID\" lets it go on), or the machine is overloaded. Still waiting: Ctrl-C ends that.\n", host)
		}
	}()
	return cancel
}
