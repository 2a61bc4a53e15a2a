package workload

import (
	"errors"
	"fmt"
	"slices"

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
		running := slices.DeleteFunc(t.processes(), func(pid int) bool { return stopped[pid] })
		if len(running) == 0 {
			return nil
		}
		for _, pid := range running {
			if err := unix.Kill(pid, unix.SIGSTOP); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("cannot pause process %d of container %s: %w", pid, t.Name(), err)
			}
			stopped[pid] = true
		}
	}
	return fmt.Errorf("the processes of container %s start others faster than they can be paused", t.Name())
}

// Unpause lets the processes of a paused task continue.
func (t *Task) Unpause() {
	if !t.setPaused(false) {
		return
	}
	for _, pid := range t.processes() {
		_ = unix.Kill(pid, unix.SIGCONT) // it may have ended
	}
}

// DetectPause marks a restored task as paused if all its processes are stopped.
func (t *Task) DetectPause() {
	stopped := false
	for _, pid := range t.processes() {
		stat, err := processStat(pid)
		if err != nil || stat.State == "Z" {
			continue // it has ended
		}
		stopped = stat.State == "T"
		if !stopped {
			break
		}
	}
	t.setPaused(stopped)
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
