package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/sandbox"
)

// RemoveContainer implements api.StoredContainers.
func (c *storedContainers) RemoveContainer(ctx context.Context, id string, force, volumes bool) error {
	s, err := c.find(id)
	if err != nil {
		return err
	}
	c.mu.Lock()
	running, paused, removing := s.st != nil || s.starting != nil || s.again, s.paused, s.removing
	if removing || running && !force {
		c.mu.Unlock()
		what := "container is running: stop the container before removing or force remove"
		if paused {
			what = "container is paused and must be unpaused first"
		}
		if removing {
			return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("removal of container %s is already in progress", id))
		}
		return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("cannot remove container %q: %s", "/"+s.Name, what))
	}
	s.removing = true
	c.mu.Unlock()
	if err := c.kill(context.WithoutCancel(ctx), s); err != nil {
		c.mu.Lock()
		s.removing = false
		c.mu.Unlock()
		return fmt.Errorf("cannot remove container %q: could not kill container: %w", "/"+s.Name, err)
	}
	c.delete(s, volumes)
	return nil
}

// delete removes a stopped container that is marked for removal.
func (c *storedContainers) delete(s *storedContainer, volumes bool) {
	s.op.Lock() // wait for a start that has just failed
	defer s.op.Unlock()
	s.console.end()
	c.images.RemoveFiles(s.ID)
	if err := sandbox.RemoveLogs(c.sandboxes.files.logConfig(s.ID, logLimits(s.HostConfig.LogConfig))); err != nil {
		c.log.Warn("cannot remove the log of a container", "container", s.Name, "error", err)
	}
	c.mu.Lock()
	delete(c.byID, s.ID)
	err := os.Remove(c.recordFile(s.ID))
	c.mu.Unlock()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.log.Warn("cannot remove the record of a container", "container", s.Name, "error", err)
	}
	if volumes {
		c.removeAnonymous(s)
	}
	c.publish(s, events.ActionDestroy, nil)
	close(s.removed)
}

// removeAnonymous removes the container's unnamed volumes that no other container uses.
func (c *storedContainers) removeAnonymous(s *storedContainer) {
	used := c.volumeUsers()
	for _, m := range s.Mounts {
		if !m.Anonymous || len(used[m.Name]) > 0 {
			continue
		}
		if err := c.images.Volumes.Remove(m.Name); err != nil {
			c.log.Warn("cannot remove a volume", "volume", m.Name, "error", err)
		}
	}
}

// volumeUsers returns the IDs of the containers that use each volume.
func (c *storedContainers) volumeUsers() map[string][]string {
	users := make(map[string][]string)
	if c == nil {
		return users
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(c.byID)) {
		for _, m := range c.byID[id].Mounts {
			if m.Task.Type == cluster.MountVolume {
				users[m.Name] = append(users[m.Name], id)
			}
		}
	}
	return users
}

// allVolumeUsers returns the IDs of the containers and tasks that use each volume.
func (c *storedContainers) allVolumeUsers() map[string][]string {
	users := c.volumeUsers()
	c.sandboxes.mu.Lock()
	defer c.sandboxes.mu.Unlock()
	for id, st := range c.sandboxes.byID {
		if st.Task == nil || st.Task.Stored {
			continue
		}
		for _, m := range st.Task.Task.Mounts {
			if m.Type == cluster.MountVolume && m.Source != "" {
				users[m.Source] = append(users[m.Source], id)
			}
		}
	}
	return users
}
