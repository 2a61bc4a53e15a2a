package containers

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A tmpfs volume that several containers have when the first of them starts is a directory, which is emptied when the last of
// them ends. If a container has started with a tmpfs, it lends that to later ones.

func (m mountRecord) isTmpfsVolume() bool {
	return m.Task.Type == model.MountVolume && m.Source == ""
}

// shareTmpfs says how a starting container shares the tmpfs volumes among its mounts.
func (c *Container) shareTmpfs(ctx context.Context, rec *record, mounts []model.TaskMount) {
	for i, earlier := range c.chooseTmpfs(rec, mounts) {
		for _, other := range earlier {
			theirs := other.record().Mounts
			at := slices.IndexFunc(theirs, func(m mountRecord) bool { return m.Name == mounts[i].Source })
			if t, _, _ := other.current(ctx); t != nil && t.WaitRunning(ctx) == nil && t.InitPID() != 0 {
				mounts[i].Lender = model.Lender{PID: t.InitPID(), Path: theirs[at].Destination}
			}
		}
	}
}

// chooseTmpfs marks the mounts that are directories. For the others it returns the containers that have chosen a tmpfs
// before, by the index of the mount. These do not wait for this one.
func (c *Container) chooseTmpfs(rec *record, mounts []model.TaskMount) map[int][]*Container {
	s, lenders := c.store, make(map[int][]*Container)
	s.emptying.Lock()
	defer s.emptying.Unlock()
	for i, m := range rec.Mounts {
		if !m.isTmpfsVolume() {
			continue
		}
		users := s.VolumeUsers()[m.Name]
		if lenders[i] = s.tmpfsLenders(m.Name, users); len(lenders[i]) == 0 && len(users) > 1 {
			mounts[i].Shared = true
			_, _ = s.cfg.Images.Volumes.Mount(mounts[i]) // creates the directory; the start repeats that, and reports an error
		}
	}
	c.hasChosen.Store(true)
	return lenders
}

// tmpfsLenders returns those users of a volume that have it as a tmpfs, or are starting with one.
func (s *Store) tmpfsLenders(volume string, users []string) (list []*Container) {
	if _, err := os.Stat(s.cfg.Images.Volumes.SharedDir(volume)); err == nil {
		return nil
	}
	for _, id := range users {
		if c := s.get(id); c != nil && c.hasChosen.Load() {
			list = append(list, c)
		}
	}
	return list
}

// releaseTmpfs empties the tmpfs volumes of a container that has ended, unless others have them mounted.
func (c *Container) releaseTmpfs() {
	s := c.store
	c.hasChosen.Store(false)
	for _, m := range c.record().Mounts {
		if !m.isTmpfsVolume() {
			continue
		}
		s.emptying.Lock()
		if !slices.ContainsFunc(s.VolumeUsers()[m.Name], func(id string) bool { return id != c.id && s.hasMounts(id) }) {
			c.warn("empty volume "+m.Name, s.cfg.Images.RemoveTree(s.cfg.Images.Volumes.SharedDir(m.Name)))
		}
		s.emptying.Unlock()
	}
}

// hasMounts reports whether a container starts or runs.
func (s *Store) hasMounts(id string) bool {
	c := s.get(id)
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	runs := c.task != nil && !wakeup.Closed(c.task.Ended())
	return runs || c.starting != nil
}

// warnTmpfs says how the tmpfs volumes that a new container shares differ from Docker's.
func (s *Store) warnTmpfs(list []mountRecord) (warnings []string) {
	for _, m := range list {
		if !m.isTmpfsVolume() {
			continue
		}
		users, dir := s.VolumeUsers()[m.Name], s.cfg.Images.Volumes.SharedDir(m.Name)
		if len(users) == 1 && len(s.tmpfsLenders(m.Name, users)) == 0 {
			warnings = append(warnings, fmt.Sprintf("Several containers share the tmpfs volume %s, so it is the directory %s, without a size limit.", m.Name, dir))
		}
	}
	return warnings
}
