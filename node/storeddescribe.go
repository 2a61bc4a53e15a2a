package node

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/api"
)

// describe returns all stored containers in the form of Docker's API.
func (c *storedContainers) describe() []api.Container {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	list := make([]api.Container, 0, len(c.byID))
	running := make(map[int]*sandboxState)
	for _, s := range c.byID {
		if s.st != nil {
			running[len(list)] = s.st
		}
		list = append(list, c.describeLocked(s))
	}
	c.mu.Unlock()
	c.sandboxes.mu.Lock()
	defer c.sandboxes.mu.Unlock()
	for i, st := range running {
		describeRun(&list[i], st)
	}
	return list
}

// describeLocked describes a container from its record alone.
func (c *storedContainers) describeLocked(s *storedContainer) api.Container {
	cfg, hc := *s.Config, *s.HostConfig
	out := api.Container{
		ID: s.ID, Name: s.Name, Image: s.Image, ImageID: s.ImageID, Args: slices.Concat(cfg.Entrypoint, cfg.Cmd), Env: cfg.Env, Dir: cfg.WorkingDir,
		User: cfg.User, Created: s.Created, Labels: cfg.Labels, Hostname: cfg.Hostname, TTY: cfg.Tty, OpenStdin: cfg.OpenStdin,
		ReadOnly: hc.ReadonlyRootfs, StopSignal: cfg.StopSignal, Health: cfg.Healthcheck, Annotations: hc.Annotations,
		LogPath: c.sandboxes.files.logConfig(s.ID, logLimits(hc.LogConfig)).Path,
		State:   api.ContainerState{Status: container.StateCreated, StartedAt: s.StartedAt, ExitStatus: s.Exit},
		Stored:  &api.Stored{Config: &cfg, HostConfig: &hc, RestartCount: s.RestartCount, Networks: maps.Clone(s.Networks)},
		Ports:   slices.Clone(s.Ports),
	}
	id := s.ID
	out.Sizes = func() (written, all int64) { return c.sizes(id) }
	if hc.LogConfig.Type == "none" {
		out.LogPath = ""
	}
	out.State.FinishedAt = s.FinishedAt
	switch {
	case s.removing:
		out.State.Status = container.StateRemoving
	case s.st != nil && s.paused:
		out.State.Status = container.StatePaused
	case s.st != nil:
		out.State.Status = container.StateRunning
	case s.again:
		out.State.Status = container.StateRestarting
	case !s.StartedAt.IsZero():
		out.State.Status = container.StateExited
	}
	if h := cfg.Healthcheck; h != nil && len(h.Test) > 0 && h.Test[0] != "NONE" {
		// As in Docker: a container that is not running is unhealthy once it has run.
		out.State.Health = &container.Health{Status: container.Unhealthy, Log: []*container.HealthcheckResult{}}
		if s.StartedAt.IsZero() || s.st != nil {
			out.State.Health.Status = container.Starting
		}
	}
	for _, m := range s.Mounts {
		if _, option := hc.Tmpfs[m.Destination]; option && m.Type == mount.TypeTmpfs {
			continue // Docker lists those of --tmpfs in HostConfig only
		}
		out.Mounts = append(out.Mounts, m.MountPoint)
	}
	for port := range cfg.ExposedPorts {
		if !slices.ContainsFunc(out.Ports, func(p api.ContainerPort) bool { return p.Target == port.Num() && p.Protocol == string(port.Proto()) }) && s.st != nil {
			out.Ports = append(out.Ports, api.ContainerPort{Protocol: string(port.Proto()), Target: port.Num()})
		}
	}
	slices.SortStableFunc(out.Ports, func(a, b api.ContainerPort) int { return int(a.Target) - int(b.Target) })
	for _, name := range s.networkOrder() {
		n := api.ContainerNetwork{Name: name}
		if nw, ok := c.networks.Find(name); ok {
			n.NetworkID = nw.ID
		}
		out.Networks = append(out.Networks, n)
	}
	return out
}

// describeRun adds the state of a running container from its sandbox. The caller holds
// the mutex of sandboxes.
func describeRun(c *api.Container, st *sandboxState) {
	if st.session != nil {
		c.State.PID, _ = st.session.Command()
	}
	if checks := st.task.checks.Load(); checks != nil {
		c.State.Health = healthOf(checks)
	}
	gateway := st.gateway()
	for _, n := range st.containerNetworks() {
		n.Gateway = gateway
		if i := slices.IndexFunc(c.Networks, func(o api.ContainerNetwork) bool { return o.Name == n.Name }); i >= 0 {
			c.Networks[i] = n
		}
		if n.Name == network.NetworkBridge { // where there are no names
			n.DNSNames = nil
		}
	}
}

// sizes returns the size of the files that a container wrote, and of all its files.
func (c *storedContainers) sizes(id string) (written, all int64) {
	written = api.FolderSize(filepath.Join(c.images.FilesDir(id), "upper"))
	all = written
	if s := c.get(id); s != nil {
		if img, err := c.images.ByManifest(s.Manifest); err == nil {
			all += img.Size()
		}
	}
	return written, all
}

// familiarPath returns a path in the form that Docker uses in messages.
func familiarPath(path string) string { return "/" + strings.TrimPrefix(path, "/") }
