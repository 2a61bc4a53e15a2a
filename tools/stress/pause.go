package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"syscall"
	"time"
)

// pauseAtRandom stops the processes of a test program again and again, until ctx ends. The intervals have an
// exponential distribution, so that short tests get pauses too, at any point.
func (r *runner) pauseAtRandom(ctx context.Context, pid int) {
	for sleep(ctx, time.Duration(rand.ExpFloat64()*float64(r.every))) {
		stopped := stop(pid, children(), true)
		sleep(ctx, r.pause)
		for _, p := range stopped {
			_ = p.Signal(syscall.SIGCONT) // it may have been killed
			_ = p.Release()
		}
	}
}

// sleep reports whether d has passed before the end of ctx.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// stop stops a process and some of its descendants, and returns those that it has stopped.
//
// Tests stop and continue processes too, and a pause must not undo that. So it leaves stopped processes alone,
// and always includes the test program, which then cannot send a signal meanwhile. In the lab that program is a child
// with the same arguments. Each other process is stopped with a chance of one in two.
func stop(pid int, tree map[int][]int, isTest bool) (stopped []*os.Process) {
	// A Process holds a pidfd, so the later signal cannot reach another process with this ID.
	if p, err := os.FindProcess(pid); err == nil {
		if state, _ := stat(pid); (isTest || rand.N(2) == 0) && state != "T" && state != "t" && p.Signal(syscall.SIGSTOP) == nil {
			stopped = append(stopped, p)
		} else {
			_ = p.Release()
		}
	}
	for _, child := range tree[pid] {
		stopped = append(stopped, stop(child, tree, isTest && read(child, "cmdline") == read(pid, "cmdline"))...)
	}
	return stopped
}

// children returns the IDs of all processes, by that of their parent.
func children() map[int][]int {
	tree := make(map[int][]int)
	dirs, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
	for _, dir := range dirs {
		pid, _ := strconv.Atoi(filepath.Base(dir))
		_, parent := stat(pid)
		tree[parent] = append(tree[parent], pid)
	}
	return tree
}

// afterName matches the fields that follow the name in /proc/PID/stat. The name may contain anything.
var afterName = regexp.MustCompile(`(?s)^.*\) (\S) (\d+) `)

// stat returns the state and the parent of a process, or zero values if it has ended.
func stat(pid int) (state string, parent int) {
	m := afterName.FindStringSubmatch(read(pid, "stat"))
	if m == nil {
		return "", 0
	}
	parent, _ = strconv.Atoi(m[2])
	return m[1], parent
}

func read(pid int, file string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file)) // the process may have ended
	return string(text)
}
