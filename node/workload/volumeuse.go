package workload

import (
	"time"

	"github.com/ovnd/ovnd/internal/model"
)

// useInterval is the most by which a volume's last use is too early after a crash.
const useInterval = time.Hour

// volumeNames returns the named volumes that a task mounts.
func (t *Task) volumeNames() (names []string) {
	if t.spec == nil {
		return nil
	}
	for _, m := range t.spec.Mounts {
		if m.Type == model.MountVolume && m.Source != "" {
			names = append(names, m.Source)
		}
	}
	return names
}

// followVolumeUse records the use of a task's volumes until the task ends. Only a task whose init has connected counts
// as a use: a node that finds its tasks dead after a reboot must not make its copies look newer than another node's.
func (t *Task) followVolumeUse() {
	if len(t.volumeNames()) == 0 {
		return
	}
	for {
		t.recordVolumeUse()
		select {
		case <-t.ended:
			return
		case <-time.After(useInterval):
		}
	}
}

func (t *Task) recordVolumeUse() {
	if names := t.volumeNames(); len(names) > 0 {
		t.warn("record the use of its volumes", t.runner.cfg.Images.Volumes.RecordUse(names))
	}
}
