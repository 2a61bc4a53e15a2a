package workload

import (
	"cmp"
	"path/filepath"
	"slices"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/container/confine"
	"github.com/ovnd/ovnd/internal/sandbox/health"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// describe describes a task of a service or command as a container of Docker's API.
func (t *Task) describe() model.Container {
	t.mu.Lock()
	c := model.Container{
		ID: t.id, Name: t.Name(), Created: t.created, Hostname: cmp.Or(t.net.box.Hostname, t.id[:12]),
		State: t.stateLocked(), Networks: t.net.describe(), IsTestCommand: t.isTest,
	}
	ports, hostNetwork, init := t.ports.describe(), t.net.box.HostNetwork, t.proc.init.PID
	t.mu.Unlock()
	if c.Running() && t.Paused() && t.pause.lasting.Load() { // a backup's pause does not show, so exec works meanwhile
		c.State.Status = container.StatePaused
	}
	if t.spec != nil {
		t.describeSpec(&c)
		c.Ports = append(c.Ports, ports...)
	}
	if hostNetwork {
		host, _ := t.runner.cfg.Overlay.Local.Find(network.NetworkHost) // every node has it
		c.Networks = []model.ContainerNetwork{{Name: host.Name, NetworkID: host.ID}}
	}
	addProcess(&c, init)
	return c
}

// describeSpec adds the options of a task's service.
func (t *Task) describeSpec(c *model.Container) {
	spec, r := t.spec, t.runner
	c.Image, c.Labels, c.Dir, c.User = spec.Image, spec.Labels, spec.Dir, spec.User
	c.Host = &container.HostConfig{CapAdd: spec.CapAdd, CapDrop: spec.CapDrop, GroupAdd: spec.Groups, Sysctls: spec.Sysctls, OomScoreAdj: spec.OOMScoreAdj}
	if spec.Init || spec.NoInit {
		c.Host.Init = new(spec.Init)
	}
	if img := r.cfg.Images.Of(t.id); img != nil {
		all := withImageDefaults(spec, img)
		c.ImageID, c.Args, c.Env = img.ID, slices.Concat(all.Entrypoint, all.Cmd), containerEnv(spec, img, t.runner.cfg.Node.Hostname)
		c.Host.MaskedPaths, c.Host.ReadonlyPaths = confine.MaskedPaths(), confine.ReadonlyPaths()
	} else {
		c.Args, _, _ = r.program(spec) // the program may have been removed since
		c.Env = taskEnv(spec, r.cfg.Node.Hostname)
	}
	c.TTY, c.OpenStdin, c.ReadOnly = spec.TTY, spec.OpenStdin, spec.ReadOnly
	c.StopSignal, c.StopGrace, c.Health = spec.StopSignal, spec.StopGrace, healthConfig(spec.Health)
	c.Hosts, c.DNS, c.DNSSearch, c.DNSOptions = spec.Hosts, spec.DNS, spec.DNSSearch, spec.DNSOptions
	c.LogPath = r.LogPath(t.id)
	for _, m := range spec.Mounts {
		c.Mounts = append(c.Mounts, r.cfg.Images.MountPoint(m))
	}
	c.Host.Memory, c.Host.NanoCPUs = spec.Limits.Memory, spec.Limits.NanoCPUs
	if pids := spec.Limits.PIDs; pids > 0 {
		c.Host.PidsLimit = &pids
	}
	for _, u := range spec.Ulimits {
		c.Ulimits = append(c.Ulimits, container.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard})
	}
	// Ports in ingress mode have no published port, as in Docker: the node does not forward
	// them to this task alone.
	for _, p := range ingressPorts(spec) {
		c.Ports = append(c.Ports, model.ContainerPort{Protocol: p.Protocol.String(), Target: p.Target})
	}
}

// State describes the task's command and health.
func (t *Task) State() model.ContainerState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.stateLocked()
}

func (t *Task) stateLocked() model.ContainerState {
	s := model.ContainerState{Status: container.StateCreated, StartedAt: t.proc.started, Health: healthOf(t.health.last.Load())}
	switch {
	case !t.state.live():
		s.Status, s.ExitStatus = container.StateExited, exitStatus(t.proc.exit)
	case t.proc.exited():
		s.Status, s.ExitStatus = container.StateExited, exitStatus(t.proc.session.ExitStatus())
		_, s.StartedAt = t.proc.session.Command()
	case t.proc.session != nil && wakeup.Closed(t.proc.session.Started()):
		s.Status = container.StateRunning
		s.PID, s.StartedAt = t.proc.session.Command()
	case t.state.wasReady() && t.owner != ownerCommand:
		s.Status = container.StateRunning // its init has not reconnected to a restarted node yet
	}
	return s
}

func healthOf(s *health.State) *container.Health {
	if s == nil {
		return nil
	}
	h := &container.Health{Status: container.HealthStatus(s.Status), FailingStreak: s.FailingStreak}
	for _, r := range s.Log {
		h.Log = append(h.Log, &container.HealthcheckResult{Start: r.Start, End: r.End, ExitCode: r.ExitCode, Output: r.Output})
	}
	return h
}

// Networks returns the task's networks without the gateway bridge, which Docker does not show
// either.
func (t *Task) Networks() []model.ContainerNetwork {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.net.describe()
}

func (n *taskNetwork) describe() []model.ContainerNetwork {
	attached := n.interfaces.attached()
	list := make([]model.ContainerNetwork, 0, len(attached))
	for _, in := range attached {
		aliases := in.attachment.Aliases
		nw := model.ContainerNetwork{
			Name: in.NetworkName, NetworkID: in.NetworkID, EndpointID: in.EndpointID,
			Addr: in.Addrs[0], MAC: in.MAC, Aliases: aliases, Static: n.info.owner != ownerCommand,
			DNSNames: slices.Concat([]string{n.info.Name()}, aliases, []string{n.info.id[:12]}),
		}
		if addrs := in.portAddrs(); len(addrs) > 1 {
			nw.Addr6 = addrs[1]
		}
		if h := n.box.Hostname; h != "" && !slices.Contains(nw.DNSNames, h) {
			nw.DNSNames = append(nw.DNSNames, h)
		}
		nw.Gateway, nw.Gateway6 = in.Gateway, in.Gateway6
		if bridge := n.interfaces.bridge(); bridge != nil && !bridge.hidden && n.info.owner == ownerContainer {
			nw.Gateway = bridge.Gateway
		}
		list = append(list, nw)
	}
	return list
}

// addProcess reads the command of an `ovnd run` from /proc; its name is shown as the
// container's image. If the command has ended and left a daemon, the container's PID is
// that of its init.
func addProcess(c *model.Container, initPID int) {
	if c.State.PID == 0 {
		return
	}
	if stat, err := proctree.StatOf(c.State.PID); err != nil || stat.Parent != initPID {
		c.State.PID = initPID
		return
	}
	if len(c.Args) > 0 {
		return
	}
	c.Args = proctree.Args(c.State.PID)
	if c.Image == "" && len(c.Args) > 0 {
		c.Image = filepath.Base(c.Args[0])
	}
}
