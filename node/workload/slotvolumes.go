package workload

import (
	"context"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/images"
)

/* One writer for each volume of a slot

In an update with start-first, the managers stop the old task only when the new one runs. If both run the same image on
one node, both want the slot's volumes (see images.SlotMounts). It then depends on what the old task has done:

  - It has not written to a volume, as with most web servers. The new task gets a new one, and the two overlap.
  - It has. The node stops the old task itself, and the new one starts with the files. The managers learn of that end when
    they order it, or if the new task fails. Any earlier, they would start a third task in the slot. */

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
	mounts, err := r.cfg.Images.SlotMounts(spec, img, r.isIdleButTaken)
	if err != nil {
		return err
	}
	if v.chosen == nil {
		v.chosen = make(map[string][]model.TaskMount)
	}
	spec.Mounts, v.chosen[id] = mounts, mounts
	return nil
}

// isIdleButTaken reports whether a task that is to keep running has a slot's volume, and has not written to it.
func (r *Runner) isIdleButTaken(volume string) bool {
	return slices.ContainsFunc(r.all(), func(t *Task) bool {
		if t.owner != ownerService {
			return false
		}
		i := findVolume(t.spec.Mounts, volume)
		return i >= 0 && t.keepsRunning() && r.cfg.Images.IsUnwritten(t.id, t.spec.Mounts[i])
	})
}

// keepsRunning reports whether a service's task has processes, and nobody has ordered its stop.
func (t *Task) keepsRunning() bool {
	occupies, stopping := t.occupiesSlot()
	return occupies && !stopping && t.isWanted()
}

// awaitSlotVolumes returns a [model.PredecessorError] while another task can write to a volume of t's slot.
func (r *Runner) awaitSlotVolumes(t *Task) error {
	wanted := slotMounts(t.spec)
	for _, other := range r.all() {
		if other == t || other.owner != ownerService {
			continue
		}
		i := slices.IndexFunc(wanted, func(m model.TaskMount) bool { return findVolume(slotMounts(other.spec), m.Source) >= 0 })
		if i < 0 {
			continue
		}
		if occupies, _ := other.occupiesSlot(); occupies {
			other.yieldTo(t)
			return model.PredecessorError{Task: other.Name(), Uses: "volume " + wanted[i].Source}
		}
		if err := other.fillSlotVolumes(); err != nil {
			return err
		}
	}
	return nil
}

// yieldTo stops a task if an update with start-first is to replace it by next.
func (t *Task) yieldTo(next *Task) {
	isUpdate := t.created.Before(next.created) && t.clients.Load().SpecVersion != next.spec.SpecVersion
	if isUpdate && next.isWanted() && t.keepsRunning() && t.successor.CompareAndSwap(nil, next) {
		t.runner.log.Info("stopping a task before its successor starts, because both would write to one volume", "task", t.Name(), "successor", next.Name())
		go t.finishStop()
	}
}

// awaitSuccessor delays the report of a task's end while the successor to which it has yielded is alive.
func (t *Task) awaitSuccessor(ctx context.Context) error {
	next := t.successor.Load()
	if next == nil {
		return nil
	}
	select {
	case <-next.ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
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
		if t.spec != nil {
			inUse = append(inUse, t.spec.Mounts...)
		}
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
