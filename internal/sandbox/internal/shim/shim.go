package shim

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/logs"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
	"github.com/ovnd/ovnd/internal/sandbox/sockets"
)

// killAgain is the time between rounds of SIGKILL. Without a PID namespace a round can
// miss processes that are just being created.
const killAgain = 100 * time.Millisecond

// A shim is a shim after it has set up its sandbox. It has no privileges, and runs
// as long as the sandbox exists.
type shim struct {
	cfg     config
	control *protocol.Conn
	tty     *sys.Terminal
	link    *protocol.Link
	node    *protocol.Conn // nil: not attached
	log     *logs.Writer   // of a task

	pid       int // of the command
	pidfd     int
	started   time.Time
	status    protocol.ExitStatus // of the command, after its end
	running   bool                // the command, not its descendants
	ending    bool
	asked     bool             // `ovnd run` was told to end
	cancelled bool             // the whole process group of `ovnd run` was told to end
	gone      bool             // the node has removed the networks
	kill      <-chan time.Time // fires when the remaining processes are killed
	killAt    time.Time        // that time
	orphan    <-chan time.Time // when a task without a node is killed
	// daemonCheck fires when it is time to look for daemons; daemonDeadline is the latest time
	// for that.
	daemonCheck    <-chan time.Time
	daemonDeadline time.Time
	execs          map[int]uint64 // what Exec started, by process ID
	// sessions are the IDs of sessions that Exec's processes created and that still
	// have processes.
	sessions map[int]bool
}

// run runs the shim after the sandbox has been set up. fds are the descriptors from
// setup. It returns nil when no process is left, and an error if the command did not
// start.
func run(control *protocol.Conn, cfg config, fds []int) error {
	// The command runs as the same user. It must neither read the token from this
	// process's memory nor take the devices with pidfd_getfd(2).
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("clear the dumpable flag: %w", err)
	}
	fds = takeOwn(&cfg, fds)
	nodeDir, fds := useNodeDir(&cfg, fds)
	if !cfg.PIDNS {
		if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
			return fmt.Errorf("become a subreaper: %w", err)
		}
	}
	r := &shim{cfg: cfg, control: control, pidfd: -1, execs: make(map[int]uint64), sessions: make(map[int]bool)}
	split := len(fds)
	if cfg.Spec.Resolver {
		split -= protocol.ResolverSockets
	}
	r.link = protocol.NewLink(&r.cfg.Spec, fds[:split:split])
	r.link.Resolver = fds[split:]
	r.link.Sockets = providesSockets(&r.cfg.Spec)
	r.link.AnySocket, r.link.HoldsMore, r.link.Dir = true, true, nodeDir
	r.link.SharesPIDs = !cfg.PIDNS && !cfg.Spec.Bare
	if cfg.Task != nil {
		return r.runTask()
	}
	r.tty = sys.ControllingTerminal()
	return r.runCommand()
}

func (r *shim) runCommand() error {
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	defer tasks.Wait()
	// The deadline ends receiveControl. The socket stays open because MaybeInit may
	// report an error.
	defer func() { _ = r.control.SetReadDeadline(time.Unix(0, 0)) }()
	defer cancel()

	events := make(chan protocol.LinkEvent)
	tasks.Go(func() { r.link.Run(ctx, events) })
	requests := make(chan protocol.ControlMessage)
	tasks.Go(func() { r.receiveControl(ctx, requests) })
	// PID 1 receives only signals that it handles. The signals of job control are for
	// the command: handling them prevents the shim from stopping.
	signals := make(chan os.Signal, 16)
	sys.NotifyUnlessIgnored(signals, sys.ForwardedSignals)
	sys.NotifyUnlessIgnored(signals, []os.Signal{unix.SIGCONT, unix.SIGTTIN, unix.SIGTTOU})

	if err := r.begin(events, requests); err != nil {
		return err
	}
	children := make(chan childEvent)
	go reap(children) // ends with the last process; runCommand waits for it
	r.loop(children, requests, events, signals)
	r.reportExit()
	if !r.gone && !r.cfg.Spec.Test && !r.backlog().empty() {
		r.leaveCaller()
		r.drain(events)
	}
	return nil
}

// begin waits for the node and starts the command.
func (r *shim) begin(events <-chan protocol.LinkEvent, requests <-chan protocol.ControlMessage) error {
	if err := r.awaitNode(events, requests); err != nil {
		return err
	}
	pid, err := startCommand(&r.cfg, r.tty)
	if err != nil {
		return err
	}
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		pidfd = -1 // the node does not learn the process ID
	}
	r.recordStart(pid, pidfd)
	releaseStdio()
	return nil
}

// recordStart records that the command runs, and tells the node.
func (r *shim) recordStart(pid, pidfd int) {
	r.pid, r.pidfd, r.running, r.started = pid, pidfd, true, time.Now()
	r.link.Set(protocol.CommandState{Started: r.started}, pidfd)
	if pidfd >= 0 {
		r.sendNode(protocol.ShimMessage{Kind: protocol.EventStarted, Time: r.started}, pidfd)
	}
}

// awaitNode returns when the node forwards packets for the sandbox. It returns an error
// if that fails or Run stops waiting.
func (r *shim) awaitNode(events <-chan protocol.LinkEvent, requests <-chan protocol.ControlMessage) error {
	for {
		select {
		case e := <-events:
			if start, err := r.handleBeforeStart(e); start || err != nil {
				return err
			}
		case m, ok := <-requests:
			switch {
			case !ok:
				return errors.New("ovnd run has ended")
			case m.Kind == protocol.ControlEnd:
				return &protocol.ExitError{Code: protocol.ExitSignal + int(unix.SIGTERM), Err: errors.New("ended before the command started")}
			case m.Kind == protocol.ControlGroup, m.Kind == protocol.ControlSignal && sys.IsFatal(unix.Signal(m.Signal)):
				return &protocol.ExitError{Code: protocol.ExitSignal + m.Signal, Err: errors.New("ended before the command started")}
			}
		}
	}
}

// releaseStdio closes the shim's copies of the command's standard input and output, so
// that the other ends of pipes notice when the command closes them. Standard error
// stays open for stack traces.
func releaseStdio() {
	null, err := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer func() { _ = unix.Close(null) }()
	for fd := range 2 {
		_ = unix.Dup3(null, fd, 0)
	}
}

func (r *shim) receiveControl(ctx context.Context, requests chan<- protocol.ControlMessage) {
	defer close(requests)
	for {
		var m protocol.ControlMessage
		if err := r.control.ReceiveInto(&m); err != nil {
			return
		}
		select {
		case requests <- m:
		case <-ctx.Done():
			return
		}
	}
}

// loop handles events until no process is left. orders is nil for a task.
func (r *shim) loop(children <-chan childEvent, requests <-chan protocol.ControlMessage, events <-chan protocol.LinkEvent, signals <-chan os.Signal) {
	releaseMemorySoon()
	for {
		select {
		case c, ok := <-children:
			if !ok {
				return
			}
			r.handleChild(c)
		case m, ok := <-requests:
			if !ok {
				requests = nil
				r.endWithoutCaller()
				continue
			}
			r.handleControl(m)
		case e := <-events:
			r.handleNodeEvent(e)
		case s := <-signals:
			if s != unix.SIGTTIN && s != unix.SIGTTOU {
				r.signal(s.(syscall.Signal))
			}
		case <-r.kill:
			signalAll(unix.SIGKILL)
			r.kill = time.After(killAgain)
		case <-r.daemonCheck:
			r.endJobsWithoutDaemon()
		case <-r.orphan:
			r.orphan = nil
			r.killAll()
		}
	}
}

func (r *shim) handleChild(c childEvent) {
	if c.status.Stopped() && r.cfg.Task != nil { // a task has no job control, and package users stops threads often
		return
	}
	if id, ok := r.execs[c.pid]; ok {
		r.execEnded(id, c)
		return
	}
	if c.pid != r.pid || !r.running {
		r.endWithoutDaemons()
		return
	}
	if c.status.Stopped() {
		r.sendControl(protocol.ControlMessage{Kind: protocol.ControlStopped, Signal: int(c.status.StopSignal())})
		return
	}
	r.status = exitStatus(c.status)
	r.running = false
	if r.inherit() {
		return
	}
	r.sendControl(protocol.ControlMessage{Kind: protocol.ControlExited, Code: r.status.Code, Signal: r.status.Signal, Terminal: r.holdsTerminal()})
	switch {
	case r.cancelled && !r.ending:
		r.awaitCleanup()
	case r.ending, r.cfg.Spec.Test, r.cfg.Task != nil && (r.status.Code != 0 || r.cfg.Task.Single || r.cfg.first != nil):
		r.killAll() // the grace period is over, or the caller has ended
	case r.asked:
		r.end()
	default:
		r.endWithoutDaemons()
	}
}

func exitStatus(s unix.WaitStatus) protocol.ExitStatus {
	e := protocol.ExitStatus{FinishedAt: time.Now()}
	if s.Signaled() {
		e.Signal = int(s.Signal())
		e.Code = protocol.ExitSignal + e.Signal
	} else {
		e.Code = s.ExitStatus()
	}
	return e
}

// holdsTerminal reports whether the terminal's foreground is in the sandbox.
func (r *shim) holdsTerminal() bool {
	pgrp := r.tty.Foreground()
	if pgrp <= 0 {
		return false
	}
	return r.cfg.PIDNS || pgrp == r.pid || r.tty.Abandoned()
}

func (r *shim) handleControl(m protocol.ControlMessage) {
	switch m.Kind {
	case protocol.ControlSignal:
		r.signal(unix.Signal(m.Signal))
	case protocol.ControlGroup:
		r.signalGroup(unix.Signal(m.Signal))
	case protocol.ControlResume:
		// A command that needs the terminal would stop again at once without it.
		if m.Terminal && r.tty.SetForeground(r.pid) != nil {
			return
		}
		r.signal(unix.SIGCONT)
	case protocol.ControlEnd:
		r.end()
	}
}

// handleNodeEvent handles a message of the node.
func (r *shim) handleNodeEvent(e protocol.LinkEvent) {
	defer sys.CloseFDs(e.FDs)
	switch {
	case e.Lost:
		if r.node == e.Conn {
			r.node = nil
			r.startOrphanTimer()
		}
		return
	case e.Message.Kind == protocol.NodeAttached:
		r.attached(e)
		return
	}
	switch e.Message.Kind {
	case protocol.NodeGone:
		r.gone = true
		r.sendControl(protocol.ControlMessage{Kind: protocol.ControlNotice, Text: "the sandbox has lost its networks, ending the command: " + e.Message.Text})
		r.end()
	case protocol.NodeGoodbye:
		r.sendControl(protocol.ControlMessage{Kind: protocol.ControlNotice, Text: "the node is shutting down, ending the command"})
		r.end()
	case protocol.NodeExec:
		r.exec(e)
	case protocol.NodeSignal:
		r.signalFor(e.Message)
	case protocol.NodeStop:
		r.stop(unix.Signal(e.Message.Signal), e.Message.Grace)
	case protocol.NodeConsole:
		r.connect(e)
	case protocol.NodeSockets:
		fds := sockets.Open()
		r.sendNode(protocol.ShimMessage{Kind: protocol.EventSockets}, fds...)
		sys.CloseFDs(fds)
	case protocol.NodeSocket:
		r.sendSocket(e.FDs[0], e.Message.Family, e.Message.Type)
	case protocol.NodeResize:
		if r.log != nil {
			r.log.Console.Resize(e.Message.Rows, e.Message.Columns)
		}
	}
}

// connect connects the command's streams to a new node. The caller closes the
// descriptors.
func (r *shim) connect(e protocol.LinkEvent) {
	var files [protocol.StdFiles]*os.File
	for i := range files {
		files[i] = os.NewFile(uintptr(protocol.DupCloexec(e.FDs[i])), "console")
		if files[i] == nil {
			sys.CloseFiles(files[:i])
			return
		}
	}
	if r.log == nil {
		sys.CloseFiles(files[:])
		return
	}
	r.log.Console.Connect(files[0], files[1], files[2])
}

// attached handles a new connection. If the command has started since the attach
// message was sent, it tells the node.
func (r *shim) attached(e protocol.LinkEvent) {
	r.node, r.orphan = e.Conn, nil
	if e.State.Started.IsZero() && !r.started.IsZero() && r.pidfd >= 0 {
		r.sendNode(protocol.ShimMessage{Kind: protocol.EventStarted, Time: r.started}, r.pidfd)
	}
}

// sendNode sends m to the node, if there is one. The next node learns the command's
// state when it attaches the sandbox.
func (r *shim) sendNode(m protocol.ShimMessage, fds ...int) {
	if r.node != nil {
		_ = r.node.SendInTime(m, fds...)
	}
}

func (r *shim) reportExit() {
	r.sendNode(protocol.ShimMessage{Kind: protocol.EventExited, Exit: &r.status})
}

// signal sends s to the command. Signals that terminals send go to the command's
// process group, others only to its process. If the command has ended, signals that
// would have ended it end the processes that it left behind.
func (r *shim) signal(s unix.Signal) {
	if !r.running {
		if sys.IsFatal(s) {
			r.end()
		}
		return
	}
	r.asked = r.asked || s == unix.SIGTERM || s == unix.SIGHUP
	pid := r.pid
	switch s {
	case unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTSTP, unix.SIGCONT, unix.SIGWINCH:
		pid = -pid
	}
	_ = unix.Kill(pid, s) // it may end at any time
}

// end tells the command, or the processes that it left behind, to end, and kills all
// processes after protocol.EndGrace.
func (r *shim) end() {
	if r.ending {
		return
	}
	r.killAfter(protocol.EndGrace)
	if r.running {
		r.signal(unix.SIGTERM)
		r.signal(unix.SIGCONT)
		return
	}
	signalAll(unix.SIGTERM)
	signalAll(unix.SIGCONT)
}

// stop sends s to the command, and kills all processes after grace.
func (r *shim) stop(s unix.Signal, grace time.Duration) {
	r.killAfter(grace)
	r.signalCommand(s)
	r.signalCommand(unix.SIGCONT)
}

// killAfter kills all processes after grace, or earlier if an earlier call set a
// shorter time.
func (r *shim) killAfter(grace time.Duration) {
	at := time.Now().Add(grace)
	if r.ending && !r.killAt.IsZero() && r.killAt.Before(at) {
		return
	}
	r.ending, r.killAt, r.kill = true, at, time.After(grace)
}

func (r *shim) killAll() { r.killAfter(0) }

// sendControl sends m to Run. It ignores errors, because receiveControl notices when Run has
// ended.
func (r *shim) sendControl(m protocol.ControlMessage) {
	if r.cfg.Task == nil {
		_ = r.control.Send(m)
	}
}

// providesSockets reports whether the shim of s can provide sockets of its network
// namespace.
func providesSockets(s *model.Spec) bool {
	return protocol.HasOwnNetwork(s) && !s.Bare && sockets.Prepared(sys.ProcSys)
}
