package workload

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model"
)

// A restarted node keeps a draining task out of its service, and waits only for the rest of its delay.
func TestRestoredDrainDelay(t *testing.T) {
	r := joinedRunner(t)
	for name, tt := range map[string]struct {
		saved drainDelay
		state state
		left  time.Duration
	}{
		"not begun":      {drainDelay{}, stateReady, 3 * time.Minute},
		"changed label":  {drainDelay{Length: new(5 * time.Minute)}, stateReady, 5 * time.Minute},
		"under way":      {drainDelay{Began: time.Now().Add(-time.Minute)}, stateDraining, 2 * time.Minute},
		"over":           {drainDelay{Began: time.Now().Add(-time.Hour)}, stateDraining, 0},
		"clock set back": {drainDelay{Began: time.Now().Add(time.Hour)}, stateDraining, 3 * time.Minute},
	} {
		rec := serviceRecord()
		rec.Task.Ready, rec.Task.DrainDelay, rec.Task.Task.ServiceLabels = true, tt.saved, map[string]string{model.LabelDrainDelay: "3m"}
		saved, err := json.Marshal(rec.task(r, r.membership).recordLocked())
		if rec = new(record); err != nil || json.Unmarshal(saved, rec) != nil {
			t.Fatalf("%s: %s, %v", name, saved, err)
		}
		task := rec.task(r, r.membership)
		if _, left := task.remainingDelay(); task.state != tt.state || left.Round(time.Minute) != tt.left {
			t.Errorf("%s: state %d with %v left; want %d with %v", name, task.state, left, tt.state, tt.left)
		}
	}
}
