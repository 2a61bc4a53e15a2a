package sandbox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/sockets"
)

// endGrace is the time between SIGTERM and SIGKILL, as with `docker stop`. Tests change
// it.
var endGrace = 10 * time.Second

// killAgain is the time between rounds of SIGKILL. Without a PID namespace a round can
// miss processes that are just being created.
const killAgain = 100 * time.Millisecond

// A resident is an init after it has set up its sandbox. It has no privileges, and runs
// as long as the sandbox exists.
type resident struct {
	cfg     initConfig
	control *packetConn
	tty     *terminal
	link    *nodeLink
	node    *packetConn // nil: not attached
	log     *logWriter  // of a task

	pid     int // of the command
	pidfd   int
	started time.Time
	status  ExitStatus // of the command, after its end
	running bool       // the command, not its descendants
	ending  bool
	asked   bool             // `ovnd run` was told to end
	gone    bool             // the node has removed the networks
	kill    <-chan time.Time // fires when the remaining processes are killed
	killAt  time.Time        // that time
	orphan  <-chan time.Time // when a task without a node is killed
	// daemonCheck fires when it is time to look for daemons; daemonDeadline is the latest time
	// for that.
	daemonCheck    <-chan time.Time
	daemonDeadline time.Time
	execs          map[int]uint64 // what Exec started, by process ID
	// sessions are the IDs of sessions that Exec's processes created and that still
	// have processes.
	sessions map[int]bool
}

// reside runs the init after the sandbox has been set up. fds are the descriptors from
// setup. It returns nil when no process is left, and an error if the command did not
// start.
func reside(control *packetConn, cfg initConfig, fds []int) error {
	// The command runs as the same user. It must neither read the token from this
	// process's memory nor take the devices with pidfd_getfd(2).
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("clear the dumpable flag: %w", err)
	}
	fds = takeOwn(&cfg, fds)
	fds = useNodeFolder(&cfg, fds)
	if !cfg.PIDNS {
		if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
			return fmt.Errorf("become a subreaper: %w", err)
		}
	}
	r := &resident{cfg: cfg, control: control, pidfd: -1, execs: make(map[int]uint64), sessions: make(map[int]bool)}
	r.link = newLink(&r.cfg.Spec, fds)
	r.link.sockets = handsSockets(&r.cfg.Spec)
	if cfg.Spec.Resolver {
		split := len(fds) - resolverSockets
		r.link.queues, r.link.resolver = fds[:split:split], fds[split:]
	}
	if cfg.Task != nil {
		return r.runTask()
	}
	r.tty = openTerminal()
	return r.run()
}

func (r *resident) run() error {
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	defer tasks.Wait()
	// The deadline ends receiveOrders. The socket stays open because MaybeInit may
	// report an error.
	defer func() { _ = r.control.SetReadDeadline(time.Unix(0, 0)) }()
	defer cancel()

	events := make(chan nodeEvent)
	tasks.Go(func() { r.link.run(ctx, events) })
	orders := make(chan controlMessage)
	tasks.Go(func() { r.receiveOrders(ctx, orders) })
	// PID 1 receives only signals that it handles. The signals of job control are for
	// the command: handling them prevents the init from stopping.
	signals := make(chan os.Signal, 16)
	notifyUnlessIgnored(signals, forwarded)
	notifyUnlessIgnored(signals, []os.Signal{unix.SIGCONT, unix.SIGTTIN, unix.SIGTTOU})

	if err := r.begin(events, orders); err != nil {
		return err
	}
	children := make(chan childEvent)
	go reap(children) // ends with the last process; run waits for it
	r.attend(children, orders, events, signals)
	r.tellExited()
	if !r.gone && !r.backlog().empty() {
		r.leaveCaller()
		r.drain(events)
	}
	return nil
}

// begin waits for the node and starts the command.
func (r *resident) begin(events <-chan nodeEvent, orders <-chan controlMessage) error {
	if err := r.awaitNode(events, orders); err != nil {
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
	r.hasStarted(pid, pidfd)
	releaseStdio()
	return nil
}

// hasStarted records that the command runs, and tells the node.
func (r *resident) hasStarted(pid, pidfd int) {
	r.pid, r.pidfd, r.running, r.started = pid, pidfd, true, time.Now()
	r.link.set(commandState{Started: r.started}, pidfd)
	if pidfd >= 0 {
		r.tellNode(initMessage{Kind: eventStarted, Time: r.started}, pidfd)
	}
}

// awaitNode returns when the node forwards packets for the sandbox. It returns an error
// if that fails or Run stops waiting.
func (r *resident) awaitNode(events <-chan nodeEvent, orders <-chan controlMessage) error {
	for {
		select {
		case e := <-events:
			closeAll(e.fds)
			if e.m.Kind != nodeAttached {
				return errors.New(e.m.Text)
			}
			r.node = e.conn
			return nil
		case m, ok := <-orders:
			switch {
			case !ok:
				return errors.New("ovnd run has ended")
			case m.Kind == controlEnd:
				return &exitError{code: exitSignal + int(unix.SIGTERM), err: errors.New("ended before the command started")}
			case m.Kind == controlSignal && deadly(unix.Signal(m.Signal)):
				return &exitError{code: exitSignal + m.Signal, err: errors.New("ended before the command started")}
			}
		}
	}
}

// releaseStdio closes the init's copies of the command's standard input and output, so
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

func (r *resident) receiveOrders(ctx context.Context, orders chan<- controlMessage) {
	defer close(orders)
	for {
		var m controlMessage
		if err := r.control.receiveInto(&m); err != nil {
			return
		}
		select {
		case orders <- m:
		case <-ctx.Done():
			return
		}
	}
}

// attend handles events until no process is left. orders is nil for a task.
func (r *resident) attend(children <-chan childEvent, orders <-chan controlMessage, events <-chan nodeEvent, signals <-chan os.Signal) {
	for {
		select {
		case c, ok := <-children:
			if !ok {
				return
			}
			r.child(c)
		case m, ok := <-orders:
			if !ok {
				orders = nil
				r.signal(unix.SIGHUP)
				r.end()
				continue
			}
			r.order(m)
		case e := <-events:
			r.event(e)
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

func (r *resident) child(c childEvent) {
	if id, ok := r.execs[c.pid]; ok {
		r.execEnded(id, c)
		return
	}
	if c.pid != r.pid || !r.running {
		r.endWithoutDaemons()
		return
	}
	if c.status.Stopped() {
		r.tell(controlMessage{Kind: controlStopped, Signal: int(c.status.StopSignal())})
		return
	}
	r.status = exitStatus(c.status)
	r.running = false
	if r.inherit() {
		return
	}
	r.tell(controlMessage{Kind: controlExited, Code: r.status.Code, Signal: r.status.Signal, Terminal: r.holdsTerminal()})
	switch {
	case r.ending, r.cfg.Task != nil && (r.status.Code != 0 || r.cfg.Task.Single || r.cfg.first != nil):
		r.killAll() // the grace period is over, or the caller has ended
	case r.asked:
		r.end()
	default:
		r.endWithoutDaemons()
	}
}

func exitStatus(s unix.WaitStatus) ExitStatus {
	e := ExitStatus{FinishedAt: time.Now()}
	if s.Signaled() {
		e.Signal = int(s.Signal())
		e.Code = exitSignal + e.Signal
	} else {
		e.Code = s.ExitStatus()
	}
	return e
}

// holdsTerminal reports whether the terminal's foreground is in the sandbox.
func (r *resident) holdsTerminal() bool {
	pgrp := r.tty.foreground()
	if pgrp <= 0 {
		return false
	}
	return r.cfg.PIDNS || pgrp == r.pid || r.tty.abandoned()
}

func (r *resident) order(m controlMessage) {
	switch m.Kind {
	case controlSignal:
		r.signal(unix.Signal(m.Signal))
	case controlResume:
		// A command that needs the terminal would stop again at once without it.
		if m.Terminal && r.tty.setForeground(r.pid) != nil {
			return
		}
		r.signal(unix.SIGCONT)
	case controlEnd:
		r.end()
	}
}

// event handles a message of the node.
func (r *resident) event(e nodeEvent) {
	defer closeAll(e.fds)
	switch {
	case e.lost:
		if r.node == e.conn {
			r.node = nil
			r.awaitAnother()
		}
		return
	case e.m.Kind == nodeAttached:
		r.attached(e)
		return
	}
	switch e.m.Kind {
	case nodeGone:
		r.gone = true
		r.tell(controlMessage{Kind: controlNotice, Text: "the sandbox has lost its networks, ending the command: " + e.m.Text})
		r.end()
	case nodeGoodbye:
		r.tell(controlMessage{Kind: controlNotice, Text: "the node is shutting down, ending the command"})
		r.end()
	case nodeExec:
		r.exec(e)
	case nodeSignal:
		r.signalFor(e.m)
	case nodeStop:
		r.stop(unix.Signal(e.m.Signal), e.m.Grace)
	case nodeConsole:
		r.connect(e)
	case nodeSockets:
		fds := sockets.Open()
		r.tellNode(initMessage{Kind: eventSockets}, fds...)
		closeAll(fds)
	case nodeResize:
		if r.log != nil {
			r.log.console.resize(e.m.Rows, e.m.Columns)
		}
	}
}

// connect connects the command's streams to a new node. The caller closes the
// descriptors.
func (r *resident) connect(e nodeEvent) {
	var files [stdFiles]*os.File
	for i := range files {
		files[i] = os.NewFile(uintptr(dupCloexec(e.fds[i])), "console")
		if files[i] == nil {
			closeFiles(files[:i])
			return
		}
	}
	if r.log == nil {
		closeFiles(files[:])
		return
	}
	r.log.console.connect(files[0], files[1], files[2])
}

// attached handles a new connection. If the command has started since the attach
// message was sent, it tells the node.
func (r *resident) attached(e nodeEvent) {
	r.node, r.orphan = e.conn, nil
	if e.state.Started.IsZero() && !r.started.IsZero() && r.pidfd >= 0 {
		r.tellNode(initMessage{Kind: eventStarted, Time: r.started}, r.pidfd)
	}
}

// tellNode sends m to the node, if there is one. The next node learns the command's
// state when it attaches the sandbox.
func (r *resident) tellNode(m initMessage, fds ...int) {
	if r.node != nil {
		_ = r.node.sendInTime(m, fds...)
	}
}

func (r *resident) tellExited() {
	r.tellNode(initMessage{Kind: eventExited, Exit: &r.status})
}

// signal sends s to the command. Signals that terminals send go to the command's
// process group, others only to its process. If the command has ended, signals that
// would have ended it end the processes that it left behind.
func (r *resident) signal(s unix.Signal) {
	if !r.running {
		if deadly(s) {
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
// processes after endGrace.
func (r *resident) end() {
	if r.ending {
		return
	}
	r.killAfter(endGrace)
	if r.running {
		r.signal(unix.SIGTERM)
		r.signal(unix.SIGCONT)
		return
	}
	signalAll(unix.SIGTERM)
	signalAll(unix.SIGCONT)
}

// stop sends s to the command, and kills all processes after grace.
func (r *resident) stop(s unix.Signal, grace time.Duration) {
	r.killAfter(grace)
	r.signalCommand(s)
	r.signalCommand(unix.SIGCONT)
}

// killAfter kills all processes after grace, or earlier if an earlier call set a
// shorter time.
func (r *resident) killAfter(grace time.Duration) {
	at := time.Now().Add(grace)
	if r.ending && !r.killAt.IsZero() && r.killAt.Before(at) {
		return
	}
	r.ending, r.killAt, r.kill = true, at, time.After(grace)
}

func (r *resident) killAll() { r.killAfter(0) }

// tell sends m to Run. It ignores errors, because receiveOrders notices when Run has
// ended.
func (r *resident) tell(m controlMessage) {
	if r.cfg.Task == nil {
		_ = r.control.send(m)
	}
}
