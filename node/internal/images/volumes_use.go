package images

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/model"
)

// usePatience is how long the end of a container waits for a stalled disk. The write then goes on in the background.
const usePatience = time.Second

// A useRecord has the time at which each volume was last mounted, with one entry for each volume at most. Its file is
// outside the volumes' directories, because a manager of 0.12 refuses a backup with other entries there.
// A nil useRecord records nothing.
type useRecord struct {
	file   string
	saving sync.Mutex // orders the writes, without delaying readers

	mu     sync.Mutex
	byName map[string]time.Time
}

// openUseRecord reads the record of the volumes that exist.
func openUseRecord(file string, exists func(name string) bool) *useRecord {
	u := &useRecord{file: file}
	if jsonfile.Load(file, &u.byName) != nil || u.byName == nil { // without the record, volumes only show no last use
		u.byName = make(map[string]time.Time)
	}
	maps.DeleteFunc(u.byName, func(name string, _ time.Time) bool { return !exists(name) })
	return u
}

func (u *useRecord) get(name string) time.Time {
	if u == nil {
		return time.Time{}
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.byName[name]
}

// forget drops the entry of a removed volume. The next record, or the next start of the node, updates the file.
func (u *useRecord) forget(name string) {
	if u == nil {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.byName, name)
}

func (u *useRecord) record(names []string) error {
	if u == nil || len(names) == 0 {
		return nil
	}
	u.saving.Lock()
	defer u.saving.Unlock()
	u.mu.Lock()
	for _, name := range names {
		u.byName[name] = time.Now().UTC()
	}
	all := maps.Clone(u.byName)
	u.mu.Unlock()
	return jsonfile.Update(u.file, all, usePatience)
}

// RecordUse records that a container has these volumes mounted now. The record survives a power cut.
func (v Volumes) RecordUse(names []string) error {
	return v.use.record(slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !v.Has(name) }))
}

// DescribeVolumes implements apiserver.VolumeBackend.
func (v Volumes) DescribeVolumes(q model.VolumeQuery) ([]model.NodeVolume, error) {
	names, err := v.namesIf(q.Wants)
	list := make([]model.NodeVolume, len(names))
	for i, name := range names {
		list[i] = v.describe(name)
	}
	return list, err
}

func (v Volumes) describe(name string) model.NodeVolume {
	out := model.NodeVolume{Name: name, Size: -1, OfService: v.isMarked(name)}
	vol, err := v.Get(name)
	if err != nil {
		return out // its labels cannot be read, but perhaps its files
	}
	out.CreatedAt, _ = time.Parse(time.RFC3339, vol.CreatedAt) // Get has formatted it
	out.Mountpoint, out.Labels, out.Options, out.Damaged = vol.Mountpoint, vol.Labels, vol.Options, slices.Sorted(maps.Keys(vol.Status))
	out.OfService = out.OfService || vol.Labels[model.LabelSlotVolume] != ""
	if last := v.use.get(name); !last.Before(out.CreatedAt) { // or it is about an earlier volume of this name
		out.LastUsed = last
	}
	return out
}
