package freezer

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// rootInterval is how often the helper looks whether the root has ended.
const rootInterval = time.Second

// The helper runs in init, so every program that can call Freeze is its own helper. A tracer is a thread,
// and Go keeps init on the main one.
func init() {
	if len(os.Args) != 3 || os.Args[0] != helperName {
		return
	}
	root, _ := strconv.Atoi(os.Args[1]) // Freeze wrote it
	h := &helper{root: root}
	h.run(Term(os.Args[2]))
}

// A helper never waits for the stop of a thread, but reads it in /proc. So a signal that a thread has
// stopped for stays with it, and is delivered when the helper ends.
type helper struct {
	root      int
	traced    sync.Map // the IDs of threads, as keys
	signalled sync.Map // likewise, of processes that got SIGSTOP
}

// run does not return.
func (h *helper) run(term Term) {
	signals, children := make(chan os.Signal, 1), make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGPIPE)
	signal.Notify(children, unix.SIGCHLD)
	go func() {
		<-signals
		h.exit()
	}()
	go h.reap(children)
	if term == WithCaller {
		go func() {
			_, _ = io.Copy(io.Discard, os.Stdin) // it ends with the caller
			h.exit()
		}()
	}
	var r report
	if err := h.stopAll(); err != nil {
		r.Error = err.Error()
	}
	for range h.signalled.Range {
		r.Signalled++
	}
	_ = json.NewEncoder(os.Stdout).Encode(r) // if the caller has ended, SIGPIPE follows
	for stateOf(h.root) != ended {
		time.Sleep(rootInterval)
	}
	h.exit()
}

// exit ends the pause. Signalled processes continue first, so that their parents never see them stopped.
func (h *helper) exit() {
	for pid := range h.signalled.Range {
		_ = unix.Kill(pid.(int), unix.SIGCONT) // it may have been killed
	}
	os.Exit(0)
}

// reap waits for killed threads. Their parents cannot wait for them until the tracer has done so.
func (h *helper) reap(changes <-chan os.Signal) {
	for range changes {
		for tid := range h.traced.Range {
			if stateOf(tid.(int)) == ended {
				_, _ = unix.Wait4(tid.(int), nil, unix.WALL|unix.WNOHANG, nil) // a leader follows its threads, with another SIGCHLD
			}
		}
		time.Sleep(10 * pollInterval) // each stop sends a signal too
	}
}

// stopAll stops processes until no new ones appear. Parents come first: one that is in vfork(2) stops only
// after its child has executed a program.
func (h *helper) stopAll() error {
	done := make(map[proctree.Process]bool)
	for quiet := 0; quiet < 2; quiet++ { // one list can miss the child of a process that ends meanwhile
		all, err := proctree.List()
		if err != nil {
			return err
		}
		for _, p := range proctree.Descendants(all, h.root) {
			if done[p] {
				continue
			}
			if err := h.stopProcess(p.PID); err != nil {
				return fmt.Errorf("process %d: %w", p.PID, err)
			}
			done[p], quiet = true, -1
		}
	}
	return nil
}

// stopProcess stops threads until no new ones appear.
func (h *helper) stopProcess(pid int) error {
	seen := make(map[int]bool)
	for {
		threads, _ := procfs.AllThreads(pid) // it may have ended
		var fresh []int
		for _, t := range threads {
			if seen[t.PID] {
				continue
			}
			if err := h.interrupt(pid, t.PID); err != nil {
				return err
			}
			seen[t.PID], fresh = true, append(fresh, t.PID)
		}
		if len(fresh) == 0 {
			return nil
		}
		for _, tid := range fresh {
			for stateOf(tid) == running {
				time.Sleep(pollInterval)
			}
			restartSystemCall(tid)
		}
	}
}

// interrupt makes a thread stop soon: by ptrace, or else by SIGSTOP.
func (h *helper) interrupt(pid, tid int) error {
	if unix.PtraceSeize(tid) == nil {
		h.traced.Store(tid, true)
		_ = unix.PtraceInterrupt(tid) // it may have ended
		return nil
	}
	if s := stateOf(tid); s == ended || s == stopped {
		return nil
	}
	h.signalled.Store(pid, true)
	if err := unix.Tgkill(pid, tid, unix.SIGSTOP); err != nil && stateOf(tid) != ended {
		return fmt.Errorf("it can be neither traced nor stopped: %w", err)
	}
	return nil
}

// A state says whether a thread runs.
type state int

const (
	running state = iota // or sleeping
	stopped              // by a signal
	trapped              // for a tracer
	ended
)

func stateOf(tid int) state {
	switch stat, err := proctree.StatOf(tid); {
	case err != nil, stat.HasEnded():
		return ended
	case stat.State == "T":
		return stopped
	case stat.State == "t":
		return trapped
	}
	return running
}
