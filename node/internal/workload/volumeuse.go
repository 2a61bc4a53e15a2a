package workload

import (
	"fmt"
	"time"

	"github.com/ovnd/ovnd/api/types"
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

// volumeWarnings reports the volumes that a service's task uses although they have other options than it asks for.
func (t *Task) volumeWarnings() (warnings []types.Warning) {
	if t.owner != ownerService {
		return nil
	}
	for _, m := range t.spec.Mounts {
		if mismatch := t.runner.cfg.Images.Volumes.Mismatch(m); mismatch != "" {
			warnings = append(warnings, types.Warning{
				Code: types.WarnVolumeOptions, Level: types.LevelWarning, Cause: fmt.Sprintf("Service %s: %s", t.spec.ServiceName, mismatch),
				Remedy: "Give the service the volume's options, or a volume of another name",
			})
		}
	}
	return warnings
}
