package shim

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/internal/logs"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// runTask is like runCommand, for a task. Nobody waits at the other end of the control socket
// after the sandbox has been set up, and the command's exit status is kept until a node
// has received it.
func (r *shim) runTask() error {
	var err error
	unix.CloseOnExec(protocol.LogFD)
	if r.log, err = logs.NewWriter(r.cfg.Task.Log, os.NewFile(protocol.LogFD, "log directory")); err != nil {
		return err
	}
	if r.cfg.Console {
		r.log.Console = takeConsole(r.cfg.Task.StdinOnce)
		if r.cfg.inodes != nil {
			r.cfg.warnings = r.log.Console
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer cancel()
	events := make(chan protocol.LinkEvent)
	tasks.Go(func() { r.link.Run(ctx, events) })
	_ = r.control.Send(protocol.ControlMessage{Kind: protocol.ControlReady}) // the caller may have ended
	_ = r.control.Close()

	// Signals that the node's shell ignored, for example by nohup, must not be ignored
	// in the task. Signals that this process handles have the default action in the
	// command.
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, sys.ForwardedSignals...)
	if err := r.awaitNode(events, nil); err != nil {
		return nil // the node knows that the command did not start
	}
	if err := r.beginTask(); err != nil {
		r.status = protocol.NotStarted(err)
	} else {
		children := make(chan childEvent)
		go reap(children) // ends with the last process; loop waits for it
		r.loop(children, nil, events, signals)
	}
	r.log.Close()
	if r.deliver(events) {
		r.drain(events)
	}
	return nil
}

func (r *shim) beginTask() error {
	pid, pidfd, err := startTaskCommand(&r.cfg, r.log)
	if err != nil {
		return err
	}
	r.recordStart(pid, pidfd)
	return nil
}

// startOrphanTimer limits how long a task lives without a node.
func (r *shim) startOrphanTimer() {
	if r.cfg.Task != nil {
		r.orphan = time.After(r.cfg.Task.Orphan)
	}
}

// deliver sends the command's exit status to the node, or to the next one. It returns
// true when a node has it, and false if there is no node or it no longer knows the
// sandbox.
func (r *shim) deliver(events <-chan protocol.LinkEvent) bool {
	r.link.Set(protocol.CommandState{Started: r.started, Exit: &r.status}, -1)
	r.reportExit()
	if r.node == nil {
		r.startOrphanTimer()
	}
	for {
		select {
		case e := <-events:
			sys.CloseFDs(e.FDs)
			switch {
			case e.Lost:
				r.node = nil
				r.startOrphanTimer()
			case e.Message.Kind == protocol.NodeAttached && e.State.Exit != nil, e.Message.Kind == protocol.NodeAck:
				return true
			case e.Message.Kind == protocol.NodeGone:
				return false
			case e.Message.Kind == protocol.NodeAttached:
				r.node, r.orphan = e.Conn, nil
				r.reportExit()
			}
		case <-r.orphan:
			return false
		}
	}
}

// endWithoutDaemons ends a task whose command has succeeded, if only processes of Exec
// are left.
func (r *shim) endWithoutDaemons() {
	switch {
	case r.running || r.ending:
	case r.cfg.Task == nil:
		r.awaitDaemon()
	case len(r.daemons()) == 0:
		r.killAll()
	}
}

// inherit makes a daemon that a successful command left behind the task's command: it
// gets the signals, and its exit status is the task's. If there are several daemons, it
// is the oldest.
func (r *shim) inherit() bool {
	if r.cfg.Task == nil || r.cfg.Task.Single || r.cfg.first != nil || r.ending || r.status.Code != 0 {
		return false
	}
	if left := r.daemons(); len(left) > 0 {
		oldest := slices.MinFunc(left, func(a, b proctree.Stat) int { return cmp.Compare(a.Started, b.Started) })
		r.pid, r.running = oldest.PID, true
	}
	return r.running
}

// daemons returns the processes that the command left behind, except for the processes of Exec and the members of their
// sessions.
func (r *shim) daemons() []proctree.Stat {
	return slices.DeleteFunc(proctree.Live(proctree.Children(unix.Getpid())), func(p proctree.Stat) bool { return r.sessions[p.Session] })
}

// forgetSessions removes sessions without processes, because the kernel may reuse their
// IDs.
func (r *shim) forgetSessions() {
	used := make(map[int]bool)
	for _, p := range proctree.Live(proctree.Below(unix.Getpid())) {
		used[p.Session] = true
	}
	maps.DeleteFunc(r.sessions, func(id int, _ bool) bool { return !used[id] })
}

// exec runs a process beside the command.
func (r *shim) exec(e protocol.LinkEvent) {
	id := e.Message.Exec
	fail := func(err error) { r.sendNode(protocol.ExecFailed(id, err)) }
	notStarted := !r.running && r.cfg.Task == nil
	if r.ending || notStarted {
		fail(protocol.ErrEnded)
		return
	}
	cmd, err := readExec(e.FDs[protocol.StdFiles])
	if err != nil {
		fail(err)
		return
	}
	env, dir := protocol.LastWins(slices.Concat(r.cfg.Env, cmd.Env)), cmp.Or(cmd.Dir, r.cfg.Dir)
	path, err := lookPath(cmd.Args[0], env, dir)
	if err == nil {
		err = checkDir(dir)
	}
	if err != nil {
		fail(err)
		return
	}
	for _, fd := range e.FDs[:protocol.StdFiles] {
		_ = unix.SetNonblock(fd, false) // the Go runtime of the sender may have set it
	}
	pidfd := -1
	attr := &syscall.ProcAttr{
		Dir: dir, Env: env, Files: []uintptr{uintptr(e.FDs[0]), uintptr(e.FDs[1]), uintptr(e.FDs[2])},
		Sys: &syscall.SysProcAttr{Setsid: true, Setctty: cmd.TTY, PidFD: &pidfd},
	}
	if !r.cfg.PIDNS {
		attr.Sys.Pdeathsig = unix.SIGKILL
	}
	pid, err := r.cfg.forkExec(cmd.User, path, cmd.Args, attr)
	if err != nil {
		fail(execError(cmd.Args[0], err))
		return
	}
	defer sys.ClosePIDFD(pidfd)
	r.execs[pid], r.sessions[pid] = id, true
	r.sendNode(protocol.ShimMessage{Kind: protocol.EventExecuted, Exec: id}, pidfd)
}

// readExec reads a command from a memfd. The caller still owns the descriptor.
func readExec(fd int) (cmd protocol.ExecCommand, err error) {
	f := os.NewFile(uintptr(protocol.DupCloexec(fd)), "ovnd-exec")
	defer func() { _ = f.Close() }()
	err = protocol.ReadMemFile(f, &cmd)
	if err == nil && len(cmd.Args) == 0 {
		err = errors.New("no command given")
	}
	return cmd, err
}

func (r *shim) execEnded(id uint64, c childEvent) {
	if c.status.Stopped() {
		return
	}
	delete(r.execs, c.pid)
	r.forgetSessions()
	status := exitStatus(c.status)
	r.sendNode(protocol.ShimMessage{Kind: protocol.EventExecExited, Exec: id, Exit: &status})
	r.endWithoutDaemons()
}

// signalFor sends a signal to a process of Exec, or to the command.
func (r *shim) signalFor(m protocol.NodeMessage) {
	s := unix.Signal(m.Signal)
	if m.Exec == 0 {
		r.signalCommand(s)
		return
	}
	for pid, id := range r.execs {
		if id == m.Exec {
			_ = unix.Kill(pid, s) // it may end at any time
		}
	}
}

// signalCommand sends s to the command or, if that has ended, to the processes that it
// left behind.
func (r *shim) signalCommand(s unix.Signal) {
	switch {
	case !r.running:
		signalAll(s)
	case r.cfg.Task == nil:
		r.signal(s)
	default:
		_ = unix.Kill(r.pid, s) // it may end at any time
	}
}
