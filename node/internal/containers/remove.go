package containers

import (
	"context"
	"fmt"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/model"
)

// RemoveContainer implements apiserver.StoredContainers.
func (s *Store) RemoveContainer(ctx context.Context, id string, force, volumes bool) error {
	c, err := s.find(id)
	if err != nil {
		return err
	}
	if err := c.beginRemoval(force); err != nil {
		return err
	}
	if err := c.kill(context.WithoutCancel(ctx), unix.SIGKILL); err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.removal = removalNone
		return fmt.Errorf("cannot remove container %q: could not kill container: %w", "/"+c.rec.Name, err)
	}
	return c.delete(volumes)
}

// beginRemoval returns an error if a client may not remove the container now.
func (c *Container) beginRemoval(force bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.removal == removalNone && c.state != stateStopped && !force {
		what := "container is running: stop the container before removing or force remove"
		if c.task != nil && c.task.Paused() {
			what = "container is paused and must be unpaused first"
		}
		return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("cannot remove container %q: %s", "/"+c.rec.Name, what))
	}
	if !c.beginRemovalLocked() {
		return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("removal of container %s is already in progress", c.id))
	}
	return nil
}

// delete removes a stopped container. Only the caller that has begun its removal may call it.
func (c *Container) delete(volumes bool) error {
	c.op.Lock() // wait for a start that has just failed, or a copy of its files
	defer c.op.Unlock()
	s, rec := c.store, c.record()
	c.console.end()
	err := c.removeRecord() // first: after a crash it is complete or gone
	if err != nil {
		err = fmt.Errorf("container %s could not be removed from the disk, so it may reappear after a restart of the node: %w", rec.Name, err)
	}
	c.warn("remove its log", s.cfg.Runner.RemoveFiles(c.id, logLimits(rec.HostConfig.LogConfig)))
	s.forget(c)
	c.releasePorts()
	if volumes {
		s.removeAnonymous(rec.Mounts)
	}
	c.publish(events.ActionDestroy, nil)
	close(c.removed)
	return err
}

// removeRecord deletes the container's record for good.
func (c *Container) removeRecord() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.removal = removalDone
	return atomicfile.Remove(c.store.recordFile(c.id))
}

// forget takes a container out of the table.
func (s *Store) forget(c *Container) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byID, c.id)
	delete(s.byName, c.record().Name)
}

// removeAnonymous removes the unnamed volumes among mounts that no container uses.
func (s *Store) removeAnonymous(mounts []mountRecord) {
	if !slices.ContainsFunc(mounts, func(m mountRecord) bool { return m.Anonymous }) {
		return
	}
	used := s.VolumeUsers()
	for _, m := range mounts {
		if !m.Anonymous || len(used[m.Name]) > 0 {
			continue
		}
		if err := s.cfg.Images.Volumes.Remove(m.Name); err != nil {
			s.log.Warn("cannot remove a volume", "volume", m.Name, "error", err)
		}
	}
}

// VolumeUsers returns the IDs of the containers and tasks that use each volume.
func (s *Store) VolumeUsers() map[string][]string {
	users := s.cfg.Runner.VolumeUsers()
	for _, c := range s.all() {
		for _, m := range c.record().Mounts {
			if m.Task.Type == model.MountVolume {
				users[m.Name] = append(users[m.Name], c.id)
			}
		}
	}
	return users
}
