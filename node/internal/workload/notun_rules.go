package workload

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// A task without TUN listens on the machine, often on all addresses, where no rule applies and even a port that is
// not published is open. So the node binds the task's sockets to the loopback device. That cannot be undone without
// privileges.

const (
	// The time between two searches for new sockets doubles up to confineInterval. On a machine with many
	// sockets it is confineRest times that of a search, up to maxConfineInterval.
	confineInterval    = time.Second
	maxConfineInterval = 5 * time.Second
	confineRest        = 50
)

// A confinement is the state of Task.confine. Task.mu guards it.
type confinement struct {
	started   bool
	err       error // why the last attempt has failed
	warnsOnly bool  // set for a restored task, because an upgrade stops no task
}

// startConfiningLocked starts to confine a running task without TUN, once.
func (t *Task) startConfiningLocked() {
	if t.bare && !t.isSidecar() && len(t.net.local) > 0 && !t.confinement.started {
		t.confinement.started = true
		go t.confine(t.net.local)
	}
}

// confine keeps the task's ports on the loopback device until the task ends. A task on the machine's network needs that
// only while its service has rules.
func (t *Task) confine(ports localPorts) {
	rules, delays := t.currentMembership().Rules(), backoff.New(listenInterval, confineInterval)
	first := time.Now()
	var bound map[uint64]bool
	for {
		var again <-chan time.Time
		var err error
		changed := rules.NextChange()
		isGuarded := rules.Policy().IsGuarded(t.spec.ServiceID) || t.target.headerPorts() != nil
		if isGuarded || !t.spec.HostNetwork {
			began := time.Now()
			bound, err = bindToLoopback(ports, func() []int { return processesBelow(t.liveInit()) }, bound)
			delay := delays.Next()
			if !isGuarded && time.Since(first) > time.Minute {
				delay = maxConfineInterval // most programs open their sockets once
			}
			again = time.After(max(delay, min(confineRest*time.Since(began), maxConfineInterval)))
		}
		if !isGuarded {
			err = nil
		}
		t.noteUnconfined(err)
		select {
		case <-again:
		case <-changed:
		case <-t.ended:
			return
		}
	}
}

// noteUnconfined ends a task with rules whose sockets the node may not bind.
func (t *Task) noteUnconfined(err error) {
	t.mu.Lock()
	t.confinement.err = err
	warnsOnly := t.confinement.warnsOnly
	t.mu.Unlock()
	if isLasting := errors.Is(err, os.ErrPermission) || errors.Is(err, unix.ENOSYS); isLasting && !warnsOnly {
		t.evict(fmt.Sprintf("its rules cannot hold, because it listens on all addresses of the machine (%v): make it listen on 127.0.0.1:$PORT", err))
	}
}

// bindToLoopback binds the sockets that some processes have at some ports to the loopback device. earlier and
// bound are the inodes of those that need no more work.
func bindToLoopback(ports localPorts, processes func() []int, earlier map[uint64]bool) (bound map[uint64]bool, err error) {
	tcp, err := proctree.TCPSockets("/proc/self")
	if err != nil {
		return earlier, err
	}
	own := make(map[uint64]bool, len(ports))
	for _, p := range ports {
		own[uint64(p.Local)] = true
	}
	bound, open := make(map[uint64]bool), make(map[string]uint64)
	for _, s := range slices.Concat(tcp, proctree.UDPSockets("/proc/self")) {
		switch {
		case !own[s.LocalPort], s.Inode == 0, s.LocalAddr.IsLoopback():
		case earlier[s.Inode]:
			bound[s.Inode] = true
		default:
			open[fmt.Sprintf("socket:[%d]", s.Inode)] = s.Inode
		}
	}
	if len(open) == 0 {
		return bound, nil
	}
	for _, pid := range processes() {
		if failed := bindSocketsOf(pid, open, bound); failed != nil && !errors.Is(failed, os.ErrNotExist) {
			err = failed
		}
	}
	for _, inode := range open {
		if !bound[inode] {
			return bound, err
		}
	}
	return bound, nil // a process that refuses has none of them
}

// bindSocketsOf binds those of a process's sockets that are in open, which has their inodes by their names in
// /proc. It adds them to bound.
func bindSocketsOf(pid int, open map[string]uint64, bound map[uint64]bool) error {
	dir := fmt.Sprintf("/proc/%d/fd/", pid)
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, file := range files {
		name, _ := os.Readlink(dir + file.Name()) // it may be closed
		inode := open[name]
		if inode == 0 || bound[inode] {
			continue
		}
		fd, _ := strconv.Atoi(file.Name()) // the kernel has written it
		if err := bindSocket(pid, fd, inode); err != nil {
			return err
		}
		bound[inode] = true
	}
	return nil
}

// bindSocket binds another process's socket to the loopback device. It needs Linux 5.7, and the right to trace
// the process.
func bindSocket(pid, theirs int, inode uint64) error {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	defer unix.Close(process) //nolint:errcheck // nothing was written
	fd, err := unix.PidfdGetfd(process, theirs, 0)
	if err != nil {
		return os.NewSyscallError("pidfd_getfd", err)
	}
	defer unix.Close(fd) //nolint:errcheck // the same
	var stat unix.Stat_t
	if unix.Fstat(fd, &stat) != nil || stat.Ino != inode {
		return os.ErrNotExist // the process has reused the number
	}
	if device, _ := unix.GetsockoptString(fd, unix.SOL_SOCKET, unix.SO_BINDTODEVICE); device == "lo" {
		return nil // by an earlier run of the node, or inherited from a listener
	}
	return os.NewSyscallError("SO_BINDTODEVICE", unix.BindToDevice(fd, "lo"))
}

// Warnings names the tasks with rules that may be open at the machine's addresses.
func (r *Runner) Warnings() (warnings []types.Warning) {
	for _, t := range r.all() {
		if t.hasEnded() {
			continue
		}
		warnings = slices.Concat(warnings, t.target.hiddenClientWarnings(r.cfg.Node.Hostname), t.mounts.warnings())
		if !t.bare {
			continue
		}
		t.mu.Lock()
		err := t.confinement.err
		t.mu.Unlock()
		if err != nil {
			warnings = append(warnings, types.Warning{
				Code: types.WarnRulesNotEnforced, Level: types.LevelWarning,
				Cause:  fmt.Sprintf("Task %s has rules, but may be open to everybody at all addresses of this machine: %v", t.Name(), err),
				Remedy: "Make its program listen on 127.0.0.1:$PORT",
			})
		}
	}
	return append(warnings, r.dropped.warnings(r.cfg.Node.Test.Active())...)
}
