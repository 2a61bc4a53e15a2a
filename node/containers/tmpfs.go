package containers

import (
	"fmt"
	"os"
	"slices"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/internal/util/syncs"
)

// Only root could mount one tmpfs in several containers. So a tmpfs volume that several containers use is a directory, which
// is emptied when the last of them ends.

func (m mountRecord) isTmpfsVolume() bool {
	return m.Task.Type == cluster.MountVolume && m.Source == ""
}

// shareTmpfs marks the tmpfs volumes among the mounts of a starting container that other containers use too.
func (s *Store) shareTmpfs(rec *record, mounts []cluster.TaskMount) {
	if !slices.ContainsFunc(rec.Mounts, mountRecord.isTmpfsVolume) {
		return
	}
	s.emptying.Lock()
	defer s.emptying.Unlock()
	users := s.VolumeUsers()
	for i, m := range mounts {
		mounts[i].Shared = m.Type == cluster.MountVolume && len(users[m.Source]) > 1
	}
}

// releaseTmpfs empties the tmpfs volumes of a container that has ended, unless others have them mounted.
func (c *Container) releaseTmpfs() {
	s := c.store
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
	runs := c.task != nil && !syncs.Closed(c.task.Ended())
	return runs || c.starting != nil
}

// warnTmpfs says how the tmpfs volumes that a new container shares differ from Docker's.
func (s *Store) warnTmpfs(list []mountRecord) (warnings []string) {
	for _, m := range list {
		if !m.isTmpfsVolume() {
			continue
		}
		users, dir := s.VolumeUsers()[m.Name], s.cfg.Images.Volumes.SharedDir(m.Name)
		if _, err := os.Stat(dir); err != nil && slices.ContainsFunc(users, s.hasMounts) {
			warnings = append(warnings, fmt.Sprintf("Volume %s is a tmpfs that a running container has to itself: restart that container to share files with it.", m.Name))
		} else if len(users) == 1 {
			warnings = append(warnings, fmt.Sprintf("Several containers share the tmpfs volume %s, so it is the directory %s, without a size limit.", m.Name, dir))
		}
	}
	return warnings
}
