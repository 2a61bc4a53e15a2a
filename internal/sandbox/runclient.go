package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

const (
	// stopTakesEffect is the maximum time until a signal stops this process.
	stopTakesEffect = 100 * time.Millisecond
	// lingerNotice is the time after which the user is told why Run has not returned.
	lingerNotice = time.Second
)

// A runClient is the part of a running sandbox in the process of Run. For the user's
// shell it represents the command, as a job with one process.
type runClient struct {
	proc    *exec.Cmd
	control *protocol.Conn
	tty     *sys.Terminal
	stderr  *os.File

	messages chan protocol.ControlMessage // from the shim; closed with its socket
	signals  chan os.Signal
	cont     chan os.Signal
	witness  proctree.Witness

	handed bool // the command has had the terminal
	exited bool // the command; others may still run
	drains bool // the shim outlives this Run: see drain.go of package shim
	linger <-chan time.Time
	code   int
	err    error
}

func newRunClient(tty *sys.Terminal, stderr *os.File) *runClient {
	return &runClient{
		tty: tty, stderr: stderr,
		messages: make(chan protocol.ControlMessage),
		signals:  make(chan os.Signal, 16),
		cont:     make(chan os.Signal, 1),
		code:     ExitFailure,
		err:      errors.New("the sandbox's init was killed"),
	}
}

// run starts the sandbox and returns when the sandbox has ended.
func (c *runClient) run(ctx context.Context, cfg protocol.Config, cmd Command) (code int, err error) {
	sys.NotifyUnlessIgnored(c.signals, sys.ForwardedSignals)
	defer signal.Stop(c.signals)
	signal.Notify(c.cont, unix.SIGCONT)
	defer signal.Stop(c.cont)
	c.witness.Start()
	defer c.witness.Stop()
	c.handed = cfg.Foreground
	if c.proc, c.control, err = startShim(cfg, cmd); err != nil {
		return ExitFailure, err
	}

	received := make(chan struct{})
	go func() {
		defer close(received)
		c.receive()
	}()
	c.loop(ctx)
	_ = c.control.Close()
	<-received
	if c.drains && !endsContainer() {
		go func() { _ = c.proc.Wait() }() // reaps the process if the caller continues
		return c.code, c.err
	}
	// The status has no information that the control socket has not delivered.
	if err := c.proc.Wait(); err != nil {
		if _, ok := errors.AsType[*exec.ExitError](err); !ok {
			return ExitFailure, fmt.Errorf("wait for the sandbox's init: %w", err)
		}
	}
	if c.handed && !c.exited && c.tty.Abandoned() {
		c.takeTerminal(true)
	}
	return c.code, c.err
}

// endsContainer reports whether all processes around this one, including the shim, may
// be killed when it ends. A container ends with its first process, and a systemd
// service with its main process.
func endsContainer() bool { return os.Getpid() == 1 || os.Getppid() == 1 }

func (c *runClient) receive() {
	defer close(c.messages)
	for {
		var m protocol.ControlMessage
		if err := c.control.ReceiveInto(&m); err != nil {
			if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
				_ = c.control.Close() // the shim must not wait for this process
			}
			return
		}
		c.messages <- m
	}
}

// loop handles events until the shim closes its socket.
func (c *runClient) loop(ctx context.Context) {
	done := ctx.Done()
	for {
		select {
		case m, ok := <-c.messages:
			if !ok {
				return
			}
			c.message(m)
		case s := <-c.signals:
			c.signal(s.(syscall.Signal))
		case <-c.cont:
			c.resume(c.handed && c.tty.Ours())
		case <-c.linger:
			fmt.Fprintln(c.stderr, "ovnd run: the command has ended, but its background processes still run in the sandbox; Ctrl-C ends them")
		case <-done:
			done = nil
			c.end()
		}
	}
}

func (c *runClient) message(m protocol.ControlMessage) {
	switch m.Kind {
	case protocol.ControlNotice:
		fmt.Fprintln(c.stderr, "ovnd run: "+m.Text)
	case protocol.ControlNoProc:
		c.err = protocol.ErrNoProc
	case protocol.ControlFailed:
		c.code, c.err = m.Code, errors.New(m.Text)
	case protocol.ControlDrains:
		c.drains = true
	case protocol.ControlStopped:
		c.stopped(syscall.Signal(m.Signal))
	case protocol.ControlExited:
		c.exited = true
		c.code, c.err = m.Code, nil
		if m.Terminal {
			c.takeTerminal(m.Signal != 0)
		}
		if sys.IsTerminal(c.stderr.Fd()) {
			c.linger = time.After(lingerNotice)
		}
	}
}

// signal forwards a signal to the command. The command has its own process group, so a signal for this process's whole
// group, as from a CI runner or timeout(1), goes to that group.
func (c *runClient) signal(s syscall.Signal) {
	kind := protocol.ControlSignal
	if sys.IsFatal(s) && c.witness.Saw(s) {
		kind = protocol.ControlGroup
	}
	c.callShim(protocol.ControlMessage{Kind: kind, Signal: int(s)})
	if s == unix.SIGHUP && c.tty.HungUp() {
		c.end()
	}
}

// stopped handles a command that has stopped. If the command needs the terminal and
// this process has it, the command gets the terminal and continues. Otherwise this
// process stops too, so that the shell notices.
func (c *runClient) stopped(s syscall.Signal) {
	needsTerminal := s == unix.SIGTTIN || s == unix.SIGTTOU
	if needsTerminal && c.tty.Ours() {
		c.handed = true
		c.resume(true)
		return
	}
	pid := 0 // our process group: a script, or the others of a pipeline
	if s == unix.SIGSTOP {
		pid = unix.Getpid() // was meant for the command alone
	}
	withDefaultAction(s, func() {
		_ = unix.Kill(pid, s)
		select {
		case <-c.cont:
		case <-time.After(stopTakesEffect): // an orphaned process group does not stop
		}
	})
	c.resume(c.handed && c.tty.Ours())
}

func (c *runClient) resume(foreground bool) {
	c.callShim(protocol.ControlMessage{Kind: protocol.ControlResume, Terminal: foreground})
}

func (c *runClient) end() { c.callShim(protocol.ControlMessage{Kind: protocol.ControlEnd}) }

// callShim sends m to the shim. It ignores errors, because receive notices when the shim
// has ended.
func (c *runClient) callShim(m protocol.ControlMessage) { _ = c.control.Send(m) }

// takeTerminal makes this process the terminal's foreground again. With restore it also
// restores the terminal's mode, which a killed command could not do.
func (c *runClient) takeTerminal(restore bool) {
	if c.tty.SetForeground(unix.Getpgrp()) == nil && restore {
		_ = c.tty.Restore()
	}
}
