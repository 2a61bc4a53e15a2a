package containers

import (
	"cmp"
	"maps"
	"path/filepath"
	"slices"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/model"
)

// Containers implements apiserver.ContainerBackend.
func (s *Store) Containers() []model.Container {
	s.awaitResume()
	list := s.tasks.Containers()
	for _, c := range s.all() {
		list = append(list, c.describe())
	}
	return list
}

// describe returns the container in the form of Docker's API.
func (c *Container) describe() model.Container {
	c.mu.Lock()
	rec, t, status := c.rec, c.task, c.statusLocked()
	c.mu.Unlock()
	out := c.store.describeRecord(&rec)
	out.State.Status = status
	if t == nil {
		return out
	}
	state := t.State()
	out.State.PID, out.Ports = state.PID, t.Ports() // a fallback port may have moved
	if status == container.StateRunning && t.Paused() {
		out.State.Status = container.StatePaused
	}
	if out.State.Health != nil {
		out.State.Health.Status = container.Starting
	}
	out.State.Health = cmp.Or(state.Health, out.State.Health)
	published := make(map[model.ContainerPort]bool, len(out.Ports))
	for _, p := range out.Ports {
		published[model.ContainerPort{Protocol: p.Protocol, Target: p.Target}] = true
	}
	for port := range rec.Config.ExposedPorts {
		if exposed := (model.ContainerPort{Protocol: string(port.Proto()), Target: port.Num()}); !published[exposed] {
			out.Ports = append(out.Ports, exposed)
		}
	}
	slices.SortStableFunc(out.Ports, func(a, b model.ContainerPort) int { return cmp.Compare(a.Target, b.Target) })
	for _, n := range t.Networks() {
		if i := slices.IndexFunc(out.Networks, func(o model.ContainerNetwork) bool { return o.Name == n.Name }); i >= 0 {
			out.Networks[i] = n
		}
	}
	return out
}

// statusLocked returns Docker's name for the container's state, pauses aside.
func (c *Container) statusLocked() container.ContainerState {
	switch {
	case c.removal != removalNone:
		return container.StateRemoving
	case c.state == stateRunning:
		return container.StateRunning
	case c.state.restarts(), c.restarts > 0:
		return container.StateRestarting
	case c.rec.StartedAt.IsZero():
		return container.StateCreated
	}
	return container.StateExited
}

// describeRecord describes a container as if it had no task.
func (s *Store) describeRecord(rec *record) model.Container {
	cfg, hc := *rec.Config, *rec.HostConfig
	out := model.Container{
		ID: rec.ID, Name: rec.Name, Image: rec.Image, ImageID: rec.ImageID, Args: slices.Concat(cfg.Entrypoint, cfg.Cmd), Env: cfg.Env, Dir: cfg.WorkingDir,
		User: cfg.User, Created: rec.Created, Labels: cfg.Labels, Hostname: cfg.Hostname, TTY: cfg.Tty, OpenStdin: cfg.OpenStdin,
		ReadOnly: hc.ReadonlyRootfs, StopSignal: cfg.StopSignal, Health: cfg.Healthcheck, Annotations: hc.Annotations,
		State:  model.ContainerState{StartedAt: rec.StartedAt, ExitStatus: rec.Exit},
		Stored: &model.Stored{Config: &cfg, HostConfig: &hc, RestartCount: rec.RestartCount, Networks: maps.Clone(rec.Networks)},
		Ports:  slices.Clone(rec.Ports),
		Sizes:  func() (written, all int64) { return s.sizes(rec) },
	}
	out.State.FinishedAt = rec.FinishedAt
	if hc.LogConfig.Type != "none" {
		out.LogPath = s.cfg.Runner.LogPath(rec.ID)
	}
	if h := cfg.Healthcheck; h != nil && len(h.Test) > 0 && h.Test[0] != "NONE" {
		// As in Docker: a container that is not running is unhealthy once it has run.
		out.State.Health = &container.Health{Status: container.Unhealthy, Log: []*container.HealthcheckResult{}}
		if rec.StartedAt.IsZero() {
			out.State.Health.Status = container.Starting
		}
	}
	for _, m := range rec.Mounts {
		if _, option := hc.Tmpfs[m.Destination]; !option || m.Type != mount.TypeTmpfs { // Docker lists those of --tmpfs in HostConfig only
			out.Mounts = append(out.Mounts, m.MountPoint)
		}
	}
	for _, name := range rec.networkOrder() {
		nw, _ := s.cfg.Overlay.Local.Find(name) // the task knows the IDs of the swarm's networks
		out.Networks = append(out.Networks, model.ContainerNetwork{Name: name, NetworkID: nw.ID})
	}
	return out
}

// sizes returns the size of the files that a container wrote, and of all its files.
func (s *Store) sizes(rec *record) (written, all int64) {
	written = apiserver.FolderSize(filepath.Join(s.cfg.Images.FilesDir(rec.ID), "upper"))
	if img, err := s.cfg.Images.ByManifest(rec.Manifest); err == nil {
		return written, written + img.Size()
	}
	return written, written
}
