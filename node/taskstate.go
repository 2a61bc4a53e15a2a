package node

import (
	"cmp"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/sandbox"
	"github.com/ovnd/ovnd/sandbox/health"
)

// Defaults for a task's log.
const (
	logFileSize = 8 << 20 // bytes in each file
	logFiles    = 2
)

// A taskRecord is the part of a record that only tasks of services have.
type taskRecord struct {
	Task     cluster.Task // without its Files, which must not reach the disk
	Command  sandbox.Task `json:"-"` // until its launch
	Launched bool         // its init was started
	Started  time.Time    // its command; zero before
	Ready    bool         // it takes the traffic of its service
	// HostPorts are those published in host mode. A published port 0 was replaced
	// by the one that was chosen.
	HostPorts []directory.Port `json:",omitempty"`
	// Local are the ports of the machine that a task without TUN has.
	Local []localPort `json:",omitempty"`
	// Device says that a sidecar has devices in the node's own network namespace.
	Device bool `json:",omitempty"`
	// Stored marks what a stored container runs. The swarm does not know it.
	Stored bool `json:",omitempty"`
	Exit   *sandbox.ExitStatus
}

// A taskState is the part of a task's state that ends with this process.
type taskState struct {
	attached  chan struct{} // closed when its init has connected
	gone      chan struct{} // closed when it has ended and Exit is set
	unhealthy chan struct{} // closed when its health check has failed for good
	healthy   chan struct{} // closed when its health check has succeeded
	removed   chan struct{} // closed when its record is removed
	checks    atomic.Pointer[health.State]
	// hostModeAddr is where the ports in host mode lead; nil: nowhere yet.
	hostModeAddr atomic.Pointer[taskAddr]

	// The mutex of sandboxes guards these.
	draining bool
	health   *subsystem.Subsystem
	ports    []func()                // release its published ports
	forwards []*netstack.PortForward // of those in host mode

	once struct{ gone, healthy, unhealthy, removed sync.Once }
}

func newTaskState() *taskState {
	return &taskState{
		attached: make(chan struct{}), gone: make(chan struct{}),
		unhealthy: make(chan struct{}), healthy: make(chan struct{}), removed: make(chan struct{}),
	}
}

func (t *taskState) finish() { t.once.gone.Do(func() { close(t.gone) }) }

func (t *taskState) finished() bool { return subsystem.Closed(t.gone) }

// taskLocked returns the sandbox of a task, or nil.
func (s *sandboxes) taskLocked(taskID string) *sandboxState {
	for _, st := range s.byID {
		if st.Task != nil && st.Task.Task.ID == taskID {
			return st
		}
	}
	return nil
}

// endTaskLocked records how a task ended. It is disconnected already.
func (s *sandboxes) endTaskLocked(st *sandboxState) {
	exit := sandbox.ExitStatus{Error: "its init has gone", FinishedAt: time.Now(), Code: sandbox.ExitFailure}
	if st.session != nil && subsystem.Closed(st.session.Exited()) {
		exit = st.session.ExitStatus()
	}
	st.Task.Exit = &exit
	if st.task.health != nil {
		if err := st.task.health.Stop(resolverTimeout); err != nil {
			s.log.Warn("cannot stop a health check", "task", st.Spec.Name, "error", err)
		}
	}
	releaseAll(st.task.ports)
	st.task.ports, st.task.forwards = nil, nil
	if err := s.files.save(&st.record); err != nil {
		s.log.Warn("cannot record the end of a task", "task", st.Spec.Name, "error", err)
	}
	s.announce(st, events.ActionDie, map[string]string{"exitCode": strconv.Itoa(exit.Code)}) // before whoever waits announces a stop
	st.task.finish()
}

// logDir is the folder of the tasks' logs.
func (f recordFiles) logDir() string { return filepath.Join(f.dir, "logs") }

func (f recordFiles) logConfig(id string, limits cluster.LogLimits) sandbox.LogConfig {
	return sandbox.LogConfig{
		Path:    filepath.Join(f.logDir(), id+".log"),
		MaxSize: cmp.Or(limits.MaxSize, logFileSize), MaxFiles: cmp.Or(limits.MaxFiles, logFiles),
	}
}
