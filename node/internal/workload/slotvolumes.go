package workload

import (
	"slices"
	"sync"

	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/images"
)

// slotVolumes keeps a volume from vanishing between its choice and the registration of its task.
type slotVolumes struct {
	mu     sync.Mutex                   // also held while a volume is chosen, filled or deleted
	chosen map[string][]model.TaskMount // by container ID, until releaseSlotVolumes
}

func slotMounts(spec *model.Task) []model.TaskMount {
	return slices.DeleteFunc(slices.Clone(spec.Mounts), func(m model.TaskMount) bool { return !images.IsSlotMount(spec, m) })
}

// findVolume returns the index of a volume's mount, or -1.
func findVolume(mounts []model.TaskMount, name string) int {
	return slices.IndexFunc(mounts, func(m model.TaskMount) bool { return m.Type == model.MountVolume && m.Source == name })
}

// useSlotVolumes adds the volumes of its slot to the spec of a service's task.
func (r *Runner) useSlotVolumes(id string, spec *model.Task, img *image.Image) error {
	v := &r.slotVolumes
	v.mu.Lock()
	defer v.mu.Unlock()
	mounts, err := r.cfg.Images.SlotMounts(spec, img, r.isStillToFill)
	if err != nil {
		return err
	}
	spec.Mounts, v.chosen[id] = mounts, mounts
	return nil
}

// isStillToFill reports whether a slot's volume gets its files only when a task ends that is to keep running. See
// adoptSlotVolumes.
func (r *Runner) isStillToFill(volume string) bool {
	return slices.ContainsFunc(r.all(), func(t *Task) bool {
		return t.owner == ownerService && findVolume(t.spec.Mounts, volume) >= 0 && t.keepsRunning() && r.cfg.Images.HasOwnVolumes(t.id, t.spec)
	})
}

// keepsRunning reports whether a service's task has processes, and nobody has ordered its stop.
func (t *Task) keepsRunning() bool {
	occupies, stopping := t.occupiesSlot()
	return occupies && !stopping && t.isWanted()
}

// awaitSlotVolumes returns a [model.PredecessorError] while another task can write to a volume of t's slot. In an
// update with start-first the two share it, as they would share a named volume.
func (r *Runner) awaitSlotVolumes(t *Task) error {
	wanted := slotMounts(t.spec)
	for _, other := range r.all() {
		if other == t || other.owner != ownerService {
			continue
		}
		i := slices.IndexFunc(wanted, func(m model.TaskMount) bool { return findVolume(slotMounts(other.spec), m.Source) >= 0 })
		if i < 0 || other.spec.ServiceID == t.spec.ServiceID && other.keepsRunning() && t.isWanted() {
			continue
		}
		if occupies, _ := other.occupiesSlot(); occupies {
			return model.PredecessorError{Task: other.Name(), Uses: "volume " + wanted[i].Source}
		}
		if err := other.fillSlotVolumes(); err != nil {
			return err
		}
	}
	return nil
}

// releaseSlotVolumes deletes those volumes of a removed task's slot that are unwritten, and that no other task has.
func (r *Runner) releaseSlotVolumes(id string, spec *model.Task) {
	v := &r.slotVolumes
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.chosen, id)
	var inUse []model.TaskMount
	for _, mounts := range v.chosen {
		inUse = append(inUse, mounts...)
	}
	for _, t := range r.all() {
		inUse = append(inUse, t.mounts.list...)
	}
	for _, m := range slotMounts(spec) {
		if findVolume(inUse, m.Source) >= 0 || r.remnants.conflict(spec, false) != nil || !r.cfg.Images.IsUnwritten(id, m) {
			continue
		}
		if err := r.cfg.Images.Volumes.Remove(m.Source); err != nil {
			r.log.Warn("cannot remove an unused volume of a slot", "volume", m.Source, "error", err)
		}
	}
}

// adoptSlotVolumes gives its slot the anonymous volumes of a task that version 0.12 has started. A task that has ended
// keeps its own, if its slot has a later one.
func (r *Runner) adoptSlotVolumes(rec *record, later []*record) {
	if rec.Task == nil || rec.Task.Stored {
		return
	}
	id, spec := rec.Spec.ID, &rec.Task.Task
	isReplaced := rec.Task.Exit != nil && slices.ContainsFunc(later, func(next *record) bool {
		return next.Task != nil && next.Task.Task.ServiceName == spec.ServiceName && next.Task.Task.Slot == spec.Slot
	})
	if isReplaced {
		return
	}
	mounts, err := r.cfg.Images.AdoptSlotMounts(id, spec)
	if mounts != nil {
		spec.Mounts = mounts
		err = r.files.save(rec)
	}
	if err == nil {
		err = r.cfg.Images.FillSlotVolumes(id, spec, false)
	}
	if err != nil {
		r.log.Error("cannot give a slot the files in its task's anonymous volumes: copy them before the task ends", "task", spec.Name, "error", err)
	}
}

// fillSlotVolumes completes adoptSlotVolumes for a task without processes.
func (t *Task) fillSlotVolumes() error {
	if t.owner != ownerService || !t.runner.cfg.Images.HasOwnVolumes(t.id, t.spec) {
		return nil
	}
	if occupies, _ := t.occupiesSlot(); occupies {
		return nil
	}
	if err := t.runner.remnants.conflict(t.spec, false); err != nil {
		return err
	}
	v := &t.runner.slotVolumes
	v.mu.Lock()
	defer v.mu.Unlock()
	return t.runner.cfg.Images.FillSlotVolumes(t.id, t.spec, true)
}
