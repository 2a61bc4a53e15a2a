package sandbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
	"github.com/ovnd/ovnd/internal/sandbox/sockets"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// maxExecs limits the running processes of Exec in a sandbox.
const maxExecs = 256

// killTimeout is how long all processes of a sandbox may take to end after SIGKILL. Tests
// change it.
var killTimeout = 5 * time.Second

// ErrDetached is returned by the methods of a Session and its Processes after the
// shim's connection has ended.
var ErrDetached = errors.New("the sandbox is not attached to this node")

// A Session is the node's connection to an attached shim. When it ends, Done is closed
// and Handler.Detach is called. The methods are safe for concurrent use, but must not
// be called within Handler.Attach, because they wait until that has returned.
type Session struct {
	conn      *protocol.Conn
	log       *slog.Logger
	confirmed chan struct{} // closed when the shim knows that it is attached
	started   chan struct{}
	exited    chan struct{}
	done      chan struct{}
	sockets   *sockets.Pool
	anySocket bool // the shim answers protocol.NodeSocket
	holdsMore bool // and takes protocol.NodeHold
	shimPID   int

	mu        sync.Mutex
	pid       int // of the command
	startedAt time.Time
	status    ExitStatus
	lastExec  uint64
	execs     map[uint64]*Process
}

func newSession(conn *protocol.Conn, log *slog.Logger) *Session {
	s := &Session{
		conn: conn, log: log,
		confirmed: make(chan struct{}), started: make(chan struct{}),
		exited: make(chan struct{}), done: make(chan struct{}),
		execs: make(map[uint64]*Process),
		// Processes that an earlier node executed may still run. A random start avoids
		// their numbers.
		lastExec: rand.Uint64N(math.MaxUint64 / 2),
	}
	s.sockets = sockets.NewPool(nil, sockets.ErrNone)
	return s
}

// Command returns the host's process ID of the command and its start time. The ID is 0
// before the start, or if the command ended too soon.
func (s *Session) Command() (pid int, started time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pid, s.startedAt
}

// Started returns a channel that is closed when the command runs. A command that cannot
// be executed never starts; its ExitStatus has an Error.
func (s *Session) Started() <-chan struct{} { return s.started }

// Exited returns a channel that is closed when no process runs in the sandbox any more.
// It stays open if the connection ends before that: see Done.
func (s *Session) Exited() <-chan struct{} { return s.exited }

// ExitStatus returns the command's exit status after Exited is closed.
func (s *Session) ExitStatus() ExitStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status
}

// Done returns a channel that is closed when the connection has ended. If Exited is not
// closed by then, the shim was killed, or this node no longer serves it.
func (s *Session) Done() <-chan struct{} { return s.done }

// Signal sends a signal to the command or, if that has ended, to the oldest daemon that
// it left behind.
func (s *Session) Signal(sig syscall.Signal) error {
	return s.send(protocol.NodeMessage{Kind: protocol.NodeSignal, Signal: int(sig)})
}

// Stop sends sig like Signal, and SIGKILL to every process in the sandbox after grace.
// It does not wait: see Exited. The shim does this even if this node dies meanwhile. A
// later Stop can only shorten the time. A shim that does not do it is killed, and with it
// all processes.
func (s *Session) Stop(sig syscall.Signal, grace time.Duration) error {
	grace = min(max(grace, 0), math.MaxInt64-killTimeout)
	err := s.send(protocol.NodeMessage{Kind: protocol.NodeStop, Signal: int(sig), Grace: grace})
	time.AfterFunc(grace+killTimeout, s.killShim)
	return err
}

// killShim kills the shim if processes still run.
func (s *Session) killShim() {
	select {
	case <-s.exited:
	case <-s.done:
	default: // the shim has the connection open, so the ID is still its own
		s.log.Warn("killing the init of a sandbox: it does not answer", "pid", s.shimPID)
		_ = unix.Kill(s.shimPID, unix.SIGKILL) // it may end at this moment
	}
}

func (s *Session) send(m protocol.NodeMessage, fds ...int) error {
	if m.Kind == protocol.NodeSignal || m.Kind == protocol.NodeStop {
		if m.Signal < 1 || m.Signal > protocol.MaxSignal {
			return fmt.Errorf("there is no signal %d", m.Signal)
		}
	}
	select {
	case <-s.confirmed:
	case <-s.done:
		return ErrDetached
	}
	if err := s.conn.SendInTime(m, fds...); err != nil {
		if errors.Is(err, protocol.ErrMessageSize) || budget.IsShortage(err) {
			return err
		}
		return fmt.Errorf("%w: %w", ErrDetached, err)
	}
	return nil
}

// An Exec is a process to run in a sandbox beside its command. It sees the same files
// and network, and has no more privileges.
type Exec struct {
	Args []string // Args[0] is looked up in PATH
	// Env is added to the environment of the sandbox's command and takes precedence.
	Env []string
	Dir string // empty: the command's
	// TTY makes Stdin, the slave of a pty, the controlling terminal.
	TTY bool
	// User of a container, USER[:GROUP]; empty: the command's.
	User string
	// The caller still owns the files and must keep them open until Exec returns. Nil:
	// /dev/null.
	Stdin, Stdout, Stderr *os.File
}

// A Process is a process that Exec started.
type Process struct {
	session *Session
	id      uint64
	pid     int // written before running is closed
	running chan struct{}
	ended   chan struct{}
	status  ExitStatus    // written before ended is closed
	errno   syscall.Errno // likewise: why it did not start
}

// Exec starts a process and returns when it runs. If it cannot be executed, the error's
// ExitCode is 126 or 127. If ctx ends first, the process is killed.
func (s *Session) Exec(ctx context.Context, e Exec) (*Process, error) {
	if len(e.Args) == 0 {
		return nil, errors.New("no command given")
	}
	files, done, err := e.files()
	if err != nil {
		return nil, err
	}
	defer done()
	p, err := s.addProcess()
	if err != nil {
		return nil, err
	}
	err = s.send(protocol.NodeMessage{Kind: protocol.NodeExec, Exec: p.id}, files...)
	if err != nil {
		s.removeProcess(p.id)
		return nil, err
	}
	select {
	case <-p.running:
		return p, nil
	case <-p.ended:
		return p.start()
	case <-s.done:
		return nil, ErrDetached
	case <-ctx.Done():
		_ = p.Signal(syscall.SIGKILL) // the shim handles messages in order: it runs by then
		return nil, ctx.Err()
	}
}

// files returns the descriptors to send. They are valid until done is called.
func (e *Exec) files() (fds []int, done func(), err error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, nil, err
	}
	command, err := protocol.MemFile("ovnd-exec", protocol.ExecCommand{Args: e.Args, Env: e.Env, Dir: e.Dir, TTY: e.TTY, User: e.User})
	if err != nil {
		_ = null.Close()
		return nil, nil, err
	}
	done = func() {
		_ = null.Close()
		_ = command.Close()
	}
	files := []*os.File{e.Stdin, e.Stdout, e.Stderr, command}
	fds = make([]int, len(files))
	for i, f := range files {
		if f == nil {
			f = null
		}
		raw, err := f.SyscallConn() // not Fd, which would make it blocking
		if err == nil {
			err = raw.Control(func(fd uintptr) { fds[i] = int(fd) })
		}
		if err != nil {
			done()
			return nil, nil, fmt.Errorf("standard file %d: %w", i, err)
		}
	}
	return fds, done, nil
}

// start returns a process that has ended before Exec saw it running.
func (p *Process) start() (*Process, error) {
	if wakeup.Closed(p.running) {
		return p, nil
	}
	return nil, &protocol.ExitError{Code: p.status.Code, Err: protocol.ShimError{Text: p.status.Error, Errno: p.errno}}
}

func (s *Session) addProcess() (*Process, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.execs) >= maxExecs {
		return nil, fmt.Errorf("%d exec processes already run in the sandbox: wait for some to end", maxExecs)
	}
	s.lastExec++
	p := &Process{session: s, id: s.lastExec, running: make(chan struct{}), ended: make(chan struct{})}
	s.execs[p.id] = p
	return p, nil
}

func (s *Session) removeProcess(id uint64) *Process {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.execs[id]
	delete(s.execs, id)
	return p
}

// PID returns the host's process ID, or 0 if the process ended too soon.
func (p *Process) PID() int { return p.pid }

// Signal sends a signal only to this process. It does nothing if the process has ended.
func (p *Process) Signal(sig syscall.Signal) error {
	return p.session.send(protocol.NodeMessage{Kind: protocol.NodeSignal, Exec: p.id, Signal: int(sig)})
}

// Wait waits until the process has ended and returns its exit status. It is safe for
// concurrent use.
func (p *Process) Wait(ctx context.Context) (ExitStatus, error) {
	select {
	case <-p.ended:
		return p.status, nil
	case <-ctx.Done():
		return ExitStatus{}, ctx.Err()
	case <-p.session.done:
	}
	if wakeup.Closed(p.ended) {
		return p.status, nil
	}
	return ExitStatus{}, ErrDetached
}

// listen handles messages of the shim until the connection ends.
func (s *Session) listen() {
	defer s.sockets.Fail(ErrDetached)
	defer close(s.done)
	for {
		b, fds, err := s.conn.Receive()
		if errors.Is(err, protocol.ErrDescriptorsLost) {
			err = s.handleWithoutDescriptors(b)
			if err == nil {
				continue
			}
		}
		if err != nil {
			return
		}
		m, err := protocol.ParseShimMessage(b, len(fds))
		if err == nil && m.Kind == protocol.EventSockets {
			s.receiveSockets(fds)
			continue
		}
		if err == nil {
			err = s.handle(m, fds)
		}
		sys.CloseFDs(fds)
		if err != nil {
			s.log.Warn("sandbox sent an unexpected message", "error", err)
			return
		}
	}
}

// handleWithoutDescriptors handles a message whose descriptors were lost. The ID of a process that
// has started stays unknown then.
func (s *Session) handleWithoutDescriptors(b []byte) error {
	m, err := protocol.ParseShimMessage(b, 1)
	if err != nil {
		return err
	}
	if m.Kind == protocol.EventSockets {
		s.receiveSockets(nil)
		return nil
	}
	return s.handle(m, []int{-1})
}

var errUnexpected = errors.New("a sandbox's init has repeated a message, or named an unknown process")

func (s *Session) handle(m protocol.ShimMessage, fds []int) error {
	switch m.Kind {
	case protocol.EventStarted:
		return s.begin(m.Time, fds[0])
	case protocol.EventExited:
		if err := s.end(*m.Exit); err != nil {
			return err
		}
		// The shim of an `ovnd run` does not wait for it.
		_ = s.conn.SendInTime(protocol.NodeMessage{Kind: protocol.NodeAck})
		return nil
	case protocol.EventExecuted:
		return s.executed(m.Exec, fds[0])
	case protocol.EventExecFailed, protocol.EventExecExited:
		if p := s.removeProcess(m.Exec); p != nil {
			p.status = *m.Exit
			p.errno = m.Errno
			close(p.ended)
		}
	}
	return nil
}

// restore sets the state that the shim had before it attached. pidfd may be -1.
func (s *Session) restore(state protocol.CommandState, pidfd int) error {
	if state.PIDFD || !state.Started.IsZero() {
		if err := s.begin(state.Started, pidfd); err != nil {
			return err
		}
	}
	if state.Exit != nil {
		return s.end(*state.Exit)
	}
	return nil
}

func (s *Session) begin(at time.Time, pidfd int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.startedAt.IsZero() || at.IsZero() {
		return errUnexpected
	}
	s.pid, s.startedAt = proctree.OfPIDFD(pidfd), at
	close(s.started)
	return nil
}

func (s *Session) end(status ExitStatus) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if wakeup.Closed(s.exited) {
		return errUnexpected
	}
	s.status = status
	close(s.exited)
	return nil
}

func (s *Session) executed(id uint64, pidfd int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.execs[id]
	if p == nil {
		return errUnexpected
	}
	if wakeup.Closed(p.running) {
		return errUnexpected
	}
	p.pid = proctree.OfPIDFD(pidfd)
	close(p.running)
	return nil
}

// errNoConsole is returned for a command whose streams are not connected to the node.
var errNoConsole = errors.New("the task was started without a console")

// Connect connects a new console, after a restart of the node, to a task that was
// started with one.
func (s *Session) Connect(c Console) error {
	if c.Stdin == nil || c.Stdout == nil || c.Stderr == nil {
		return errNoConsole
	}
	fds, err := sys.Descriptors([]*os.File{c.Stdin, c.Stdout, c.Stderr})
	if err != nil {
		return err
	}
	return s.send(protocol.NodeMessage{Kind: protocol.NodeConsole}, fds...)
}

// Resize sets the size of the command's terminal. It does nothing if there is none.
func (s *Session) Resize(rows, columns uint16) error {
	return s.send(protocol.NodeMessage{Kind: protocol.NodeResize, Rows: rows, Columns: columns})
}
