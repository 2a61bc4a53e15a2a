package connect

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// NewNcCommand returns `nc`.
func NewNcCommand(c *cli.CLI) *cobra.Command {
	req := types.ConnectRequest{Chunked: true}
	cmd := &cobra.Command{
		Use:   "nc [OPTIONS] NAME PORT",
		Short: "Connect standard input and output to a port on a network",
		Long: `Connect to PORT of NAME on a network, send standard input there and print the
answer. The exit status is 1 if the connection fails or is reset, and 125 if there
is no node.`,
		Example: `  ssh -o ProxyCommand='ovnd nc --network my_net %h %p' my-task
  echo | ovnd nc my-service 7`,
		Args: cli.TwoArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			var err error
			if req.Target, err = cli.ParseTarget(net.JoinHostPort(strings.Trim(args[0], "[]"), args[1])); err != nil {
				return err
			}
			api, err := c.API()
			if err != nil {
				return err
			}
			s, err := api.Connect(cmd.Context(), req)
			if errors.Is(err, ovnd.ErrNoNode) {
				return cli.Exit(cli.ExitOwnFailure, c.Explain(err))
			}
			if err != nil {
				return cli.Exit(cli.ExitFailed, "ovnd nc: "+cli.WithoutDaemon(err))
			}
			defer s.Close() //nolint:errcheck // pipe has reported the result
			for _, warning := range s.Warnings() {
				fmt.Fprintln(c.Err, "WARNING:", warning)
			}
			defer closeAtSignal(s)()
			if err := pipe(c, s); err != nil {
				return cli.Exit(cli.ExitFailed, "ovnd nc: "+err.Error())
			}
			_ = s.CloseWrite() // the input may be idle instead of ended, which is no reason for a reset
			return nil
		},
	}
	addProxyNetworks(c, cmd, &req.Networks)
	return cmd
}

// lastWriteTime is how long a signal waits for a write that is under way. After that the connection counts as cut.
const lastWriteTime = time.Second

// closeAtSignal makes a stop signal end the upload in good order, until stop is called. The server then gets the data
// that nc has sent, as from any other program. ssh ends its ProxyCommand in this way.
func closeAtSignal(conn halfCloser) (stop func()) {
	signals := make(chan os.Signal, 1)
	for _, s := range cli.StopSignals {
		if !signal.Ignored(s) { // as by nohup
			signal.Notify(signals, s)
		}
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if s, ok := <-signals; ok {
			signal.Stop(signals)
			time.AfterFunc(lastWriteTime, func() { dieOf(s) })
			_ = conn.CloseWrite() // the node may have gone
			dieOf(s)
		}
	}()
	return func() {
		signal.Stop(signals)
		close(signals)
		<-done
	}
}

// dieOf ends this process by a signal that it no longer handles, so that a shell sees the cause.
func dieOf(s os.Signal) {
	if self, err := os.FindProcess(os.Getpid()); err == nil && self.Signal(s) == nil { // Windows has no signals to send
		time.Sleep(lastWriteTime) // another thread may take the signal
	}
	os.Exit(cli.ExitFailed)
}

// inputIdle is how long nc waits for more input after the far end has finished sending.
const inputIdle = time.Second

// A halfCloser is a connection that can be closed for writing.
type halfCloser interface {
	io.ReadWriter
	CloseWrite() error
}

// pipe is [cli.CLI.Pipe], but lets input that is still flowing finish: the far end may have closed only
// its own direction.
func pipe(c *cli.CLI, conn halfCloser) error {
	u := &upload{halfCloser: conn, ended: make(chan error, 1)}
	if err := c.Pipe(u); err != nil || cli.TerminalFile(c.In) != nil {
		return err
	}
	for {
		before := u.steps.Load()
		select {
		case err := <-u.ended:
			return err
		case <-time.After(inputIdle):
		}
		if before%2 == 0 && u.steps.Load() == before {
			return nil
		}
	}
}

// An upload is a connection that reports the progress of its one writer.
type upload struct {
	halfCloser
	steps atomic.Int64 // odd during a write
	ended chan error   // gets the first error, or nil after the half-close
}

func (u *upload) Write(b []byte) (int, error) {
	u.steps.Add(1)
	defer u.steps.Add(1)
	n, err := u.halfCloser.Write(b)
	if err != nil {
		u.ended <- err
	}
	return n, err
}

func (u *upload) CloseWrite() error {
	defer func() { u.ended <- nil }()
	return u.halfCloser.CloseWrite()
}
