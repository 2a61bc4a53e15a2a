package images

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/model"
)

// A task that version 0.12 has started has its anonymous volumes in its container's directory. This file makes them
// volumes of the slot. The task's mounts follow a rename, so it keeps running.

// AdoptSlotMounts returns the mounts of such a task, with a new, empty volume for each directory that its slot keeps.
// The caller records them, and then calls FillSlotVolumes. It returns nil for other tasks.
func (im *Images) AdoptSlotMounts(id string, task *model.Task) (mounts []model.TaskMount, err error) {
	entries, _ := os.ReadDir(im.ownVolumes(id)) // most tasks have none
	all := slices.Clone(task.Mounts)
	for _, e := range entries {
		target, err := url.PathUnescape(e.Name())
		if err != nil {
			continue
		}
		i := slices.IndexFunc(all, func(m model.TaskMount) bool { return path.Clean(m.Target) == target })
		if i < 0 {
			i, all = len(all), append(all, model.TaskMount{Type: model.MountVolume, Target: target})
		}
		if !slotKeeps(task, all[i]) {
			continue
		}
		if all[i], err = im.slotMount(task, all[i], func(string) bool { return true }); err != nil {
			return nil, err
		}
		mounts = all
	}
	return mounts, nil
}

// HasOwnVolumes reports whether FillSlotVolumes has work left.
func (im *Images) HasOwnVolumes(id string, task *model.Task) bool {
	return slices.ContainsFunc(task.Mounts, func(m model.TaskMount) bool {
		return IsSlotMount(task, m) && inode.Exists(ownVolume(im.ownVolumes(id), m.Target))
	})
}

// FillSlotVolumes moves the directories of such a task into its slot's volumes, if it has not done so yet. If they are
// on another file system, it waits for a call with hasEnded, and copies them.
func (im *Images) FillSlotVolumes(id string, task *model.Task, hasEnded bool) error {
	for _, m := range task.Mounts {
		from, to := ownVolume(im.ownVolumes(id), m.Target), filepath.Join(im.Volumes.dir, m.Source, volumeData)
		if !IsSlotMount(task, m) || !inode.Exists(from) || !isEmptyDir(to) {
			continue
		}
		err := im.MoveTree(from, to)
		if errors.Is(err, unix.EXDEV) {
			if !hasEnded {
				continue
			}
			err = im.copyVolume(from, to)
		}
		if err := cmp.Or(err, atomicfile.Sync(filepath.Dir(to))); err != nil {
			return fmt.Errorf("move %s to volume %s: %w", from, m.Source, err)
		}
	}
	return nil
}

// copyVolume replaces an empty directory by a complete copy of another, and removes the original.
func (im *Images) copyVolume(from, to string) error {
	draft := im.Volumes.hiddenPath()
	defer im.RemoveTree(draft) //nolint:errcheck // the node's next start removes a leftover
	if err := inode.MkdirAll(draft); err != nil {
		return err
	}
	source, err := containerfs.OpenFolder(filepath.Dir(from))
	if err != nil {
		return err
	}
	defer source.Close() //nolint:errcheck // only a path
	target, err := containerfs.OpenFolder(draft)
	if err != nil {
		return err
	}
	defer target.Close() //nolint:errcheck // likewise
	ctx, name := context.Background(), filepath.Base(from)
	r, w := io.Pipe()
	defer r.Close() //nolint:errcheck // it cannot fail
	go func() { _ = w.CloseWithError(im.FileWorker().BackUp(ctx, source, name, name, w)) }()
	if _, err := im.FileWorker().Restore(ctx, target, r); err != nil {
		return err
	}
	if _, err := io.Copy(io.Discard, r); err != nil { // that of BackUp
		return err
	}
	if err := atomicfile.SyncFileSystem(draft); err != nil {
		return err
	}
	if err := im.MoveTree(filepath.Join(draft, name), to); err != nil {
		return err
	}
	if err := atomicfile.Sync(filepath.Dir(to)); err != nil {
		return err
	}
	return im.RemoveTree(from)
}
