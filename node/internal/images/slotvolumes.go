package images

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
)

/* The volumes of slots

A service's slot keeps the files in its image's VOLUME, and in its anonymous mounts, while it runs the same image. They
are ordinary volumes, named SERVICE.SLOT_DIGEST_PATH. PATH is a hash, and no part depends on the node, so that a volume
can move. Each run of a job starts afresh, as a new container does.

If a task of 0.12 has files of its own, they become the next generation, whose name ends in _2, _3 and so on.
Later tasks use the newest generation. */

// IsSlotMount reports whether a mount of a service's task is a volume of its slot.
func IsSlotMount(task *model.Task, m model.TaskMount) bool {
	return m.Type == model.MountVolume && m.New != nil && m.New.Labels[model.LabelSlotVolume] != "" && strings.HasPrefix(m.Source, slotPrefix(task))
}

func slotPrefix(task *model.Task) string {
	return model.SlotVolumePrefix(task.ServiceName, task.Slot, task.Image)
}

// slotKeeps reports whether the slot keeps the files of a mount. A volume with options has no files of its own.
func slotKeeps(task *model.Task, m model.TaskMount) bool {
	return !task.IsJob && m.Type == model.MountVolume && m.Source == "" && !m.ReadOnly && (m.New == nil || len(m.New.Options) == 0)
}

// SlotMounts returns the mounts of a service's task, with the volumes of its slot, which it creates. isTaken reports
// whether the task needs a new generation of a volume.
func (im *Images) SlotMounts(task *model.Task, img *image.Image, isTaken func(volume string) bool) ([]model.TaskMount, error) {
	all, err := withImageVolumes(task, img)
	if err != nil || !slices.ContainsFunc(all, func(m model.TaskMount) bool { return slotKeeps(task, m) }) {
		return task.Mounts, err
	}
	for i, m := range all {
		if slotKeeps(task, m) {
			if all[i], err = im.slotMount(task, m, isTaken); err != nil {
				return nil, err
			}
		}
	}
	return all, nil
}

// slotMount gives an anonymous mount its slot's volume.
func (im *Images) slotMount(task *model.Task, m model.TaskMount, isTaken func(volume string) bool) (model.TaskMount, error) {
	target := path.Clean(m.Target)
	hash := sha256.Sum256([]byte(target))
	base := fmt.Sprintf("%s%x", slotPrefix(task), hash[:4])
	newest, err := im.Volumes.newestGeneration(base)
	if err != nil {
		return m, err
	}
	if newest == 0 || isTaken(generationName(base, newest)) {
		newest++
	}
	labels := make(map[string]string)
	maps.Copy(labels, cmp.Or(m.New, new(model.NewVolume)).Labels)
	labels[model.LabelSlotVolume] = model.SlotName(task.ServiceName, task.Slot)
	labels[model.LabelSlotImage], labels[model.LabelSlotPath] = task.Image, target
	m.Source, m.New = generationName(base, newest), &model.NewVolume{Labels: labels}
	if !im.Volumes.Has(m.Source) {
		im.tellLeftBehind(task, m)
	}
	if err := im.Volumes.create(m.Source, labels, nil); err != nil {
		return m, err
	}
	return m, im.Volumes.MarkService(m.Source)
}

func generationName(base string, generation int) string {
	if generation == 1 {
		return base
	}
	return base + "_" + strconv.Itoa(generation)
}

// newestGeneration returns 0 if the node has no generation of a slot's volume.
func (v Volumes) newestGeneration(base string) (newest int, err error) {
	names, err := v.namesIf(func(name string) bool { return strings.HasPrefix(name, base) })
	for _, name := range names {
		generation, _ := strconv.Atoi(strings.TrimPrefix(name, base+"_")) // 0 for the first, and for a restored copy
		if name == base {
			generation = 1
		}
		newest = max(newest, generation)
	}
	return newest, err
}

// tellLeftBehind logs the volumes in which a slot has files from other images, when it gets a new volume in their place.
func (im *Images) tellLeftBehind(task *model.Task, m model.TaskMount) {
	slot, target := m.New.Labels[model.LabelSlotVolume], m.New.Labels[model.LabelSlotPath]
	earlier, _ := im.Volumes.namesIf(func(name string) bool { // it is only a notice
		if !strings.HasPrefix(name, slot+"_") || strings.HasPrefix(name, slotPrefix(task)) {
			return false
		}
		v, err := im.Volumes.Get(name)
		return err == nil && v.Labels[model.LabelSlotPath] == target && !isEmptyDir(v.Mountpoint)
	})
	if len(earlier) > 0 {
		im.log.Warn("a slot starts a new image with a new volume: to keep files across images, mount a named volume", "slot", slot, "path", target, "earlier", earlier)
	}
}

// IsEmptySlotVolume reports whether a volume is of a slot, and has no files. Backups leave it out.
func (v Volumes) IsEmptySlotVolume(name string) bool {
	vol, err := v.Get(name)
	return err == nil && vol.Labels[model.LabelSlotVolume] != "" && isEmptyDir(vol.Mountpoint)
}
