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

	"github.com/ovnd/ovnd/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/sandbox/internal/sys"
)

const (
	// stopTakesEffect is the maximum time until a signal stops this process.
	stopTakesEffect = 100 * time.Millisecond
	// lingerNotice is the time after which the user is told why Run has not returned.
	lingerNotice = time.Second
)

// An attendant is the part of a running sandbox in the process of Run. For the user's
// shell it represents the command, as a job with one process.
type attendant struct {
	proc    *exec.Cmd
	control *protocol.Conn
	tty     *sys.Terminal
	stderr  *os.File

	messages chan protocol.ControlMessage // from the init; closed with its socket
	signals  chan os.Signal
	cont     chan os.Signal

	handed bool // the command has had the terminal
	exited bool // the command; others may still run
	drains bool // the init outlives this Run: see resident.drain
	linger <-chan time.Time
	code   int
	err    error
}

func newAttendant(tty *sys.Terminal, stderr *os.File) *attendant {
	return &attendant{
		tty: tty, stderr: stderr,
		messages: make(chan protocol.ControlMessage),
		signals:  make(chan os.Signal, 16),
		cont:     make(chan os.Signal, 1),
		code:     ExitFailure,
		err:      errors.New("the sandbox's init was killed"),
	}
}

// run starts the sandbox and returns when the sandbox has ended.
func (a *attendant) run(ctx context.Context, cfg protocol.Config, cmd Command) (code int, err error) {
	sys.NotifyUnlessIgnored(a.signals, sys.ForwardedSignals)
	defer signal.Stop(a.signals)
	signal.Notify(a.cont, unix.SIGCONT)
	defer signal.Stop(a.cont)
	a.handed = cfg.Foreground
	if a.proc, a.control, err = startInit(cfg, cmd); err != nil {
		return ExitFailure, err
	}

	received := make(chan struct{})
	go func() {
		defer close(received)
		a.receive()
	}()
	a.attend(ctx)
	_ = a.control.Close()
	<-received
	if a.drains && !endsContainer() {
		go func() { _ = a.proc.Wait() }() // reaps the process if the caller continues
		return a.code, a.err
	}
	// The status has no information that the control socket has not delivered.
	if err := a.proc.Wait(); err != nil {
		if _, ok := errors.AsType[*exec.ExitError](err); !ok {
			return ExitFailure, fmt.Errorf("wait for the sandbox's init: %w", err)
		}
	}
	if a.handed && !a.exited && a.tty.Abandoned() {
		a.takeTerminal(true)
	}
	return a.code, a.err
}

// endsContainer reports whether all processes around this one, including the init, may
// be killed when it ends. A container ends with its first process, and a systemd
// service with its main process.
func endsContainer() bool { return os.Getpid() == 1 || os.Getppid() == 1 }

func (a *attendant) receive() {
	defer close(a.messages)
	for {
		var m protocol.ControlMessage
		if err := a.control.ReceiveInto(&m); err != nil {
			if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
				_ = a.control.Close() // the init must not wait for this process
			}
			return
		}
		a.messages <- m
	}
}

// attend handles events until the init closes its socket.
func (a *attendant) attend(ctx context.Context) {
	done := ctx.Done()
	for {
		select {
		case m, ok := <-a.messages:
			if !ok {
				return
			}
			a.message(m)
		case s := <-a.signals:
			a.signal(s.(syscall.Signal))
		case <-a.cont:
			a.resume(a.handed && a.tty.Ours())
		case <-a.linger:
			fmt.Fprintln(a.stderr, "ovnd run: the command has ended, but its background processes still run in the sandbox; Ctrl-C ends them")
		case <-done:
			done = nil
			a.end()
		}
	}
}

func (a *attendant) message(m protocol.ControlMessage) {
	switch m.Kind {
	case protocol.ControlNotice:
		fmt.Fprintln(a.stderr, "ovnd run: "+m.Text)
	case protocol.ControlNoProc:
		a.err = protocol.ErrNoProc
	case protocol.ControlFailed:
		a.code, a.err = m.Code, errors.New(m.Text)
	case protocol.ControlDrains:
		a.drains = true
	case protocol.ControlStopped:
		a.stopped(syscall.Signal(m.Signal))
	case protocol.ControlExited:
		a.exited = true
		a.code, a.err = m.Code, nil
		if m.Terminal {
			a.takeTerminal(m.Signal != 0)
		}
		if sys.IsTerminal(a.stderr.Fd()) {
			a.linger = time.After(lingerNotice)
		}
	}
}

// signal forwards a signal to the command.
func (a *attendant) signal(s syscall.Signal) {
	a.tell(protocol.ControlMessage{Kind: protocol.ControlSignal, Signal: int(s)})
	if s == unix.SIGHUP && a.tty.HungUp() {
		a.end()
	}
}

// stopped handles a command that has stopped. If the command needs the terminal and
// this process has it, the command gets the terminal and continues. Otherwise this
// process stops too, so that the shell notices.
func (a *attendant) stopped(s syscall.Signal) {
	if (s == unix.SIGTTIN || s == unix.SIGTTOU) && a.tty.Ours() {
		a.handed = true
		a.resume(true)
		return
	}
	pid := 0 // our process group: a script, or the others of a pipeline
	if s == unix.SIGSTOP {
		pid = unix.Getpid() // was meant for the command alone
	}
	withDefaultAction(s, func() {
		_ = unix.Kill(pid, s)
		select {
		case <-a.cont:
		case <-time.After(stopTakesEffect): // an orphaned process group does not stop
		}
	})
	a.resume(a.handed && a.tty.Ours())
}

func (a *attendant) resume(foreground bool) {
	a.tell(protocol.ControlMessage{Kind: protocol.ControlResume, Terminal: foreground})
}

func (a *attendant) end() { a.tell(protocol.ControlMessage{Kind: protocol.ControlEnd}) }

// tell sends m to the init. It ignores errors, because receive notices when the init
// has ended.
func (a *attendant) tell(m protocol.ControlMessage) { _ = a.control.Send(m) }

// takeTerminal makes this process the terminal's foreground again. With restore it also
// restores the terminal's mode, which a killed command could not do.
func (a *attendant) takeTerminal(restore bool) {
	if a.tty.SetForeground(unix.Getpgrp()) == nil && restore {
		_ = a.tty.Restore()
	}
}
