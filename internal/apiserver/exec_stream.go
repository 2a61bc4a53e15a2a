package apiserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/term"

	"github.com/ovnd/ovnd/internal/model"
)

const (
	// outputGrace is how long to wait for more output after a command has ended. Its
	// child processes may keep the stream open for ever.
	outputGrace = 2 * time.Second
	// outputRest is more than a pipe can buffer, in bytes. Any output beyond it after
	// the end of a command comes from other processes.
	outputRest = 1 << 20
)

// endOfTransmission is ^D, the end of input on a terminal.
const endOfTransmission = 0x04

// serveExec connects a client to a command's streams until the command ends or the client
// disconnects or detaches.
func (a *containerAPI) serveExec(c model.Container, x *execution, cfg model.ExecConfig, conn *hijacked, multiplexed bool) {
	stdout, stderr := outputs(conn, multiplexed)
	reading := make(chan struct{})
	defer conn.finish(reading)
	proc, err := a.launch(a.execs.ctx, c, x, cfg)
	if err != nil {
		close(reading)
		_, _ = fmt.Fprintf(stdout, "%v\r\n", err) // the client has disconnected
		return
	}
	a.watch(c, x, proc, stdout, stderr)
	ctx, cancel := context.WithCancel(a.execs.ctx)
	defer cancel()
	left := make(chan bool, 1) // whether the client detached
	go func() {
		defer close(reading)
		left <- a.input(ctx, x, proc, conn)
	}()
	select {
	case <-x.ended:
	case detached := <-left:
		if detached {
			a.publishExec(c, events.ActionExecDetach, x, nil)
		}
	case <-ctx.Done():
	}
}

// watch copies a command's output until the command has ended, and records its exit
// code. It discards the output if there are no writers or they fail, so that the
// command does not block.
func (a *containerAPI) watch(c model.Container, x *execution, proc model.ExecProcess, stdout, stderr io.Writer) {
	outs := []*output{{dst: stdout, src: proc.Stdout()}, {dst: stderr, src: proc.Stderr()}}
	drained := make(chan struct{})
	a.execs.spawn(func() {
		defer close(drained)
		var all sync.WaitGroup
		for _, o := range outs {
			all.Go(o.drain)
		}
		all.Wait()
	})
	a.execs.spawn(func() {
		code, err := proc.Wait(a.execs.ctx)
		if err != nil {
			code = exitUnknown
		}
		a.execs.awaitOutput(drained, outs)
		_ = proc.Close() // the output is complete, or no longer needed
		<-drained
		a.publishExec(c, events.ActionExecDie, x, map[string]string{"exitCode": strconv.Itoa(code)})
		x.end(code)
	})
}

// awaitOutput returns when all output of a command that has ended is copied. It waits
// for a slow client, but not for other processes that write to the same stream.
func (e *execs) awaitOutput(drained <-chan struct{}, outs []*output) {
	begin := time.Now()
	for _, o := range outs {
		o.last.Store(o.read.Load() + outputRest)
	}
	tick := time.NewTicker(outputGrace / 20)
	defer tick.Stop()
	for {
		select {
		case <-drained:
			return
		case <-e.ctx.Done():
			return
		case now := <-tick.C:
			if now.Sub(begin) > outputGrace && !slices.ContainsFunc(outs, func(o *output) bool { return o.expected(now) }) {
				return
			}
		}
	}
}

// An output is one stream from a command to its client.
type output struct {
	dst   io.Writer // nil: discard
	src   io.Reader // nil: no output
	read  atomic.Int64
	last  atomic.Int64 // value of read after which the output is not the command's
	waits atomic.Int64 // start of the pending read in Unix nanoseconds; 0: dst is being written
	over  atomic.Bool
}

// drain copies until the end of the stream. When a write to the client fails, it
// discards the rest.
func (o *output) drain() {
	defer o.over.Store(true)
	if o.src == nil {
		return
	}
	buf := make([]byte, streamChunk)
	for {
		o.waits.Store(time.Now().UnixNano())
		n, err := o.src.Read(buf)
		o.waits.Store(0)
		o.read.Add(int64(n))
		if n > 0 && o.dst != nil {
			if _, werr := o.dst.Write(buf[:n]); werr != nil {
				o.dst = nil
			}
		}
		if err != nil {
			return
		}
	}
}

// expected reports whether an ended command may still have output in the stream.
func (o *output) expected(now time.Time) bool {
	since := o.waits.Load()
	idle := since != 0 && now.Sub(time.Unix(0, since)) > outputGrace
	return !o.over.Load() && !idle && o.read.Load() < o.last.Load()
}

// input copies the client's input to the command until the client disconnects or types
// the detach keys, and reports whether it typed them. At the end of the input it closes
// a pipe, and sends an end-of-file character to a terminal. The command continues after
// a disconnect, which is how the docker CLI detaches.
func (a *containerAPI) input(ctx context.Context, x *execution, proc model.ExecProcess, conn *hijacked) (detached bool) {
	in := conn.in
	if x.req.Tty {
		in = term.NewEscapeProxy(in, x.detachKeys)
	}
	if stdin := proc.Stdin(); stdin != nil {
		err := copyStream(stdin, in)
		if _, ok := errors.AsType[term.EscapeError](err); ok {
			return true
		}
		if !x.req.Tty {
			_ = stdin.Close() // the command has ended
		} else if !conn.gone() {
			_, _ = stdin.Write([]byte{endOfTransmission}) // it fails if the command has ended
		}
	}
	_, _ = io.Copy(io.Discard, conn.in) // input that the command does not read
	return conn.waitGone(ctx) && x.req.Tty
}
