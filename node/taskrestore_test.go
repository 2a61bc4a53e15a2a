//go:build !race

// Before Go 1.27 the race detector does not support synctest.

package node

import (
	"log/slog"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/node/internal/randomid"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/sandbox"
)

// TestRestoredFinishedTask checks that the log of a finished task survives a restart of
// the node, until the swarm removes the task.
func TestRestoredFinishedTask(t *testing.T) {
	for _, listed := range []bool{true, false} {
		dir := t.TempDir()
		synctest.Test(t, func(t *testing.T) {
			s := &sandboxes{
				log: slog.New(slog.DiscardHandler), events: api.NewEventLog(), files: recordFiles{dir: dir},
				hasTask: func(id string) bool { return id == "t1" && listed }, byID: map[string]*sandboxState{},
			}
			runner := &taskRunner{log: s.log, sandboxes: s, images: new(images.Images)}
			s.restoreTask = runner.restoreLocked
			rec := record{Spec: sandbox.Spec{ID: randomid.New()}, Task: &taskRecord{Task: cluster.Task{ID: "t1"}, Exit: &sandbox.ExitStatus{}}}
			if err := os.Mkdir(s.files.logDir(), 0o700); err != nil {
				t.Fatal(err)
			}
			log := s.files.logConfig(rec.Spec.ID, cluster.LogLimits{}).Path + ".1"
			if err := os.WriteFile(log, nil, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := s.files.save(&rec); err != nil {
				t.Fatal(err)
			}
			s.join(new(overlay.Membership))
			time.Sleep(2 * claimTimeout)
			synctest.Wait()
			if _, err := os.Stat(log); (err == nil) != listed {
				t.Errorf("listed %v: %v", listed, err)
			}
			if _, known := runner.TaskStatus("t1"); known != listed {
				t.Errorf("listed %v: known %v", listed, known)
			}
		})
	}
}
