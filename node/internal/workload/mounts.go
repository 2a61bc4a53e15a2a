package workload

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/images"
)

// useInterval is the most by which a volume's last use is too early after a crash.
const useInterval = time.Hour

// taskMounts are a task's volumes and bind mounts. They never change.
type taskMounts struct {
	info    *taskInfo
	volumes *images.Volumes
	list    []model.TaskMount
	names   []string // of the named volumes in list

	// starting is held from the launch until the command runs, so that a backup waits for the task: see waitForBackup.
	starting sync.Mutex
}

func newMounts(info *taskInfo, volumes *images.Volumes) *taskMounts {
	tm := &taskMounts{info: info, volumes: volumes}
	if info.spec != nil {
		tm.list = info.spec.Mounts
	}
	for _, m := range tm.list {
		if m.Type == model.MountVolume && m.Source != "" {
			tm.names = append(tm.names, m.Source)
		}
	}
	return tm
}

// writesTo reports whether the task may write to one of some volumes.
func (tm *taskMounts) writesTo(volumes []string) bool {
	return slices.ContainsFunc(tm.list, func(m model.TaskMount) bool {
		return m.Type == model.MountVolume && !m.ReadOnly && slices.Contains(volumes, m.Source)
	})
}

// markForBackups lets the managers back up the named volumes of a service's task.
func (tm *taskMounts) markForBackups() {
	for _, name := range tm.names {
		tm.info.warn("mark its volume for backups", tm.volumes.MarkService(name))
	}
}

// followUse records the use of the volumes until the task ends. Only a task whose init has connected counts as a use: a
// node that finds its tasks dead after a reboot must not make its copies look newer than another node's.
func (tm *taskMounts) followUse() {
	for len(tm.names) > 0 {
		tm.recordUse()
		select {
		case <-tm.info.ended:
			return
		case <-time.After(useInterval):
		}
	}
}

func (tm *taskMounts) recordUse() {
	if len(tm.names) > 0 {
		tm.info.warn("record the use of its volumes", tm.volumes.RecordUse(tm.names))
	}
}

// warnings reports the volumes that a service's task uses although they have other options than it asks for.
func (tm *taskMounts) warnings() (warnings []types.Warning) {
	if tm.info.owner != ownerService {
		return nil
	}
	for _, m := range tm.list {
		if mismatch := tm.volumes.Mismatch(m); mismatch != "" {
			warnings = append(warnings, types.Warning{
				Code: types.WarnVolumeOptions, Level: types.LevelWarning,
				Cause:  fmt.Sprintf("Service %s: %s", tm.info.spec.ServiceName, mismatch),
				Remedy: "Give the service the volume's options, or a volume of another name",
			})
		}
	}
	return warnings
}
