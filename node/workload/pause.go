package workload

import (
	"errors"
	"fmt"
	"slices"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// maxPauseRounds limits the rounds in which processes are stopped. Another round is
// needed because processes that still run may start new ones.
const maxPauseRounds = 20

// Pause sends SIGSTOP to all processes of the task.
func (t *Task) Pause() error {
	stopped := make(map[int]bool)
	if err := t.stopProcesses(stopped); err != nil {
		for pid := range stopped {
			_ = unix.Kill(pid, unix.SIGCONT) // it may have ended
		}
		return err
	}
	t.setPaused(true)
	return nil
}

// stopProcesses stops the task's processes, and adds them to stopped.
func (t *Task) stopProcesses(stopped map[int]bool) error {
	for range maxPauseRounds {
		list, err := t.processes()
		list = slices.DeleteFunc(list, func(p procfs.ProcStat) bool { return stopped[p.PID] })
		if err != nil || len(list) == 0 {
			return err
		}
		for _, p := range list {
			if err := unix.Kill(p.PID, unix.SIGSTOP); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("cannot pause process %d of container %s: %w", p.PID, t.Name(), err)
			}
			stopped[p.PID] = true
		}
	}
	return fmt.Errorf("the processes of container %s start others faster than they can be paused", t.Name())
}

// Unpause lets the processes of a paused task continue.
func (t *Task) Unpause() {
	if !t.setPaused(false) {
		return
	}
	list, err := t.processes()
	t.warn("unpause", err)
	for _, p := range list {
		_ = unix.Kill(p.PID, unix.SIGCONT) // it may have ended
	}
}

// DetectPause marks a restored task as paused if all its processes are stopped.
func (t *Task) DetectPause() {
	list, _ := t.processes() // without /proc it cannot have been paused
	list = slices.DeleteFunc(list, func(p procfs.ProcStat) bool { return p.State == "Z" })
	t.setPaused(len(list) > 0 && !slices.ContainsFunc(list, func(p procfs.ProcStat) bool { return p.State != "T" }))
}

// Paused reports whether the task is paused.
func (t *Task) Paused() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.paused
}

func (t *Task) setPaused(paused bool) (was bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	was, t.paused = t.paused, paused && t.state.live()
	return was
}
