package demo

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
)

// A process is identified by its PID and its start time in clock ticks since boot,
// because PIDs are reused.
type process struct {
	parent  int
	started uint64
	zombie  bool
}

// A census records the processes of a demo. Sandboxes outlive their nodes and have
// another environment, so the census has to find them as descendants while the nodes
// live.
type census map[int]process

// take adds the roots and all descendants of the roots and of known processes.
func (c census) take(roots ...int) {
	all := processes()
	for _, pid := range roots {
		if p, ok := all[pid]; ok {
			c[pid] = p
		}
	}
	for more := true; more; {
		more = false
		for pid, p := range all {
			parent, known := c[p.parent]
			if _, old := c[pid]; old || !known || all[p.parent].started != parent.started {
				continue
			}
			c[pid] = p
			more = true
		}
	}
}

// left returns the processes that still run.
func (c census) left() []int {
	all := processes()
	return slices.Sorted(func(yield func(int) bool) {
		for pid, p := range c {
			now, ok := all[pid]
			if ok && now.started == p.started && !now.zombie && !yield(pid) {
				return
			}
		}
	})
}

// waitForNone waits until the processes have ended. It returns those that still run
// after orphanTimeout.
func (c census) waitForNone(ctx context.Context) []int {
	ctx, cancel := context.WithTimeout(ctx, orphanTimeout)
	defer cancel()
	for {
		left := c.left()
		if len(left) == 0 {
			return nil
		}
		select {
		case <-ctx.Done():
			return left
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// end waits for the processes, and kills those that are left.
func (c census) end(ctx context.Context) error {
	left := c.waitForNone(ctx)
	for _, pid := range left {
		_ = syscall.Kill(pid, syscall.SIGKILL) // it may be gone
	}
	if len(left) > 0 {
		return fmt.Errorf("%d processes had to be killed", len(left))
	}
	return nil
}

// processes returns all visible processes.
func processes() map[int]process {
	list, err := procfs.AllProcs()
	if err != nil {
		return nil
	}
	all := make(map[int]process)
	for _, p := range list {
		if stat, err := p.Stat(); err == nil { // otherwise it is gone
			all[p.PID] = process{parent: stat.PPID, started: stat.Starttime, zombie: stat.State == "Z"}
		}
	}
	return all
}

// marked returns the processes with the demo's variable in their environment: its nodes
// and their commands.
func marked(dir string) (pids []int) {
	mark := []byte(demoEnv + "=" + dir)
	for pid := range maps.Keys(processes()) {
		env, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "environ"))
		if err != nil {
			continue // another user's, or gone
		}
		if slices.ContainsFunc(bytes.Split(env, []byte{0}), func(kv []byte) bool { return bytes.Equal(kv, mark) }) {
			pids = append(pids, pid)
		}
	}
	return pids
}
