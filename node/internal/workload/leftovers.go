package workload

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/config"
)

const (
	// maxLeftoverGrace limits a task's time from the stop signal to SIGKILL, as when a node stops.
	maxLeftoverGrace = 20 * time.Second
	// leftoverWait is how long an init may take to connect, and to exit after its command.
	leftoverWait = 2 * ReconnectWait
	// exitInterval is the time between two looks at an init that exits.
	exitInterval = 10 * time.Millisecond
)

// EndLeftovers stops the sandboxes that a killed node has left running, each with its stop signal and
// grace period. It returns their number, and the IDs of the services' tasks among them. The caller
// holds the lock of the directories.
func EndLeftovers(dirs *config.Folders, log *slog.Logger) (count int, tasks []string, err error) {
	files := recordFiles{dir: statedir.Sandboxes.In(dirs.RunDir)}
	running := slices.DeleteFunc(files.load(log), func(rec *record) bool { return !rec.Init.isInit() })
	if len(running) == 0 {
		return 0, nil, nil
	}
	sessions := make(leftoverSessions)
	for _, rec := range running {
		sessions[rec.Spec.ID] = make(chan *sandbox.Session, 1)
		if rec.Task != nil && !rec.Task.Stored {
			tasks = append(tasks, rec.Task.Task.ID)
		}
	}
	server, err := sandbox.NewServer(dirs.SandboxSocket, sessions, log)
	if err != nil {
		return 0, nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- server.Run(ctx) }()
	var stopping sync.WaitGroup
	for _, rec := range running {
		stopping.Go(func() {
			if rec.stopLeftover(sessions[rec.Spec.ID]) {
				_ = files.save(rec) // else the next run does not know the exit status
			}
		})
	}
	stopping.Wait()
	server.Goodbye()
	err = awaitInits(running)
	cancel()
	return len(running), tasks, errors.Join(err, <-served)
}

// isInit reports whether the process runs, and is the init of a sandbox.
func (p process) isInit() bool { return p.Start != 0 && !p.ended() && sandbox.IsInit(p.PID) }

// stopLeftover stops a record's command when its init connects, and kills an init that does not. It reports
// whether it has added the exit status to the record.
func (rec *record) stopLeftover(connected <-chan *sandbox.Session) bool {
	var session *sandbox.Session
	select {
	case session = <-connected:
	case <-time.After(leftoverWait):
		rec.Init.killIfInit()
		return false
	}
	if rec.Task == nil {
		return false // Goodbye ends a command of `ovnd run`, and tells its user why
	}
	sig, grace, err := stopOptions(&rec.Task.Task, model.StopOptions{})
	grace = min(max(grace, 0), maxLeftoverGrace)
	if err != nil || session.Stop(sig, grace) != nil {
		return false // Goodbye ends it
	}
	select {
	case <-session.Exited():
	case <-session.Done():
	case <-time.After(grace + KillTimeout):
	}
	if !wakeup.Closed(session.Exited()) {
		return false
	}
	rec.Task.Exit = new(session.ExitStatus())
	return true
}

// awaitInits waits until the inits of some records have exited, and kills those that take long.
func awaitInits(records []*record) error {
	began := time.Now()
	for _, rec := range records {
		for rec.Init.isInit() {
			switch waited := time.Since(began); {
			case waited > 2*leftoverWait:
				return errors.New("sandbox " + rec.Spec.Name + " still runs after SIGKILL")
			case waited > leftoverWait:
				rec.Init.killIfInit()
			}
			time.Sleep(exitInterval)
		}
	}
	return nil
}

// leftoverSessions is a [sandbox.Handler] that passes on the first session of each sandbox, by its ID.
type leftoverSessions map[string]chan *sandbox.Session

func (l leftoverSessions) Attach(_ context.Context, a sandbox.Attachment) error {
	select {
	case l[a.ID] <- a.Session:
	default:
		return sandbox.ErrGone
	}
	for _, d := range a.Devices {
		d.Close()
	}
	if a.Resolver != nil {
		_ = a.Resolver.Close() // the init has its own copies
	}
	return nil
}

func (leftoverSessions) Detach(string) {}
