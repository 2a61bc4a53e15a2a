package node

import (
	"bytes"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/sandbox/container/confine"
	"github.com/ovnd/ovnd/sandbox/health"
)

// describeLocked describes a sandbox as a container of Docker's API. The command
// of an `ovnd run` is missing: addProcess adds it.
func (a *containerAPI) describeLocked(st *sandboxState) api.Container {
	c := api.Container{
		ID: st.Spec.ID, Name: st.Spec.Name, Created: st.Created,
		Hostname: st.Spec.Hostname, State: st.containerState(), Networks: st.containerNetworks(),
	}
	if c.Hostname == "" {
		c.Hostname = st.Spec.ID[:12]
	}
	if st.Task != nil {
		a.describeTaskLocked(&c, st)
	}
	return c
}

// describeTaskLocked adds the properties that only tasks have.
func (a *containerAPI) describeTaskLocked(c *api.Container, st *sandboxState) {
	task := &st.Task.Task
	c.Image, c.Labels, c.Dir, c.User = task.Image, task.Labels, task.Dir, task.User
	if img := a.tasks.images.Of(st.Spec.ID); img != nil {
		c.ImageID, c.Args, c.Env = img.ID, commandLine(task, img), containerEnv(task, img)
	} else {
		c.Args, _, _ = a.tasks.program(task) // the arguments are correct even if the program has been removed since
		c.Env = taskEnv(task, a.tasks.hostname)
	}
	c.TTY, c.OpenStdin, c.ReadOnly = task.TTY, task.OpenStdin, task.ReadOnly
	c.StopSignal, c.StopGrace = task.StopSignal, task.StopGrace
	c.Hosts, c.DNS, c.DNSSearch, c.DNSOptions = task.Hosts, task.DNS, task.DNSSearch, task.DNSOptions
	c.LogPath = a.sandboxes.files.logConfig(st.Spec.ID, task.Log).Path
	if h := task.Health; h != nil {
		c.Health = &container.HealthConfig{
			Test: h.Test, Interval: h.Interval, Timeout: h.Timeout,
			StartPeriod: h.StartPeriod, StartInterval: h.StartInterval, Retries: h.Retries,
		}
	}
	for _, m := range task.Mounts {
		c.Mounts = append(c.Mounts, a.tasks.images.MountPoint(m))
	}
	c.Host = &container.HostConfig{CapAdd: task.CapAdd, CapDrop: task.CapDrop, GroupAdd: task.Groups, Sysctls: task.Sysctls, OomScoreAdj: task.OOMScoreAdj}
	if c.ImageID != "" {
		c.Host.MaskedPaths, c.Host.ReadonlyPaths = confine.MaskedPaths(), confine.ReadonlyPaths()
	}
	c.Host.Memory, c.Host.NanoCPUs = task.Limits.Memory, task.Limits.NanoCPUs
	if pids := task.Limits.PIDs; pids > 0 {
		c.Host.PidsLimit = &pids
	}
	for _, u := range task.Ulimits {
		c.Ulimits = append(c.Ulimits, container.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard})
	}
	c.Ports = st.containerPorts(a.publishedAt())
	if st.Spec.HostNetwork && a.stored != nil {
		host, _ := a.stored.networks.Find(network.NetworkHost) // every node has it
		c.Networks = []api.ContainerNetwork{{Name: host.Name, NetworkID: host.ID}}
	}
}

// publishedAt returns the address at which this node serves published ports.
func (a *containerAPI) publishedAt() netip.Addr {
	m := a.sandboxes.member
	if m == nil {
		return netip.Addr{}
	}
	return m.PublishAddr()
}

// containerPorts returns the ports of a task. Ports in ingress mode have no
// published port, as in Docker: the node does not forward them to this task alone.
func (st *sandboxState) containerPorts(at netip.Addr) []api.ContainerPort {
	ports := make([]api.ContainerPort, 0, len(st.Task.Task.Ports))
	for _, p := range ingressPorts(&st.Task.Task) {
		ports = append(ports, api.ContainerPort{Protocol: p.Protocol.String(), Target: p.Target})
	}
	for _, p := range st.openHostPorts() {
		ports = append(ports, api.ContainerPort{Protocol: p.Protocol.String(), Target: p.Target, Published: p.Published, HostIP: at})
	}
	return ports
}

// containerState describes the state of the sandbox. The caller holds the lock.
func (st *sandboxState) containerState() api.ContainerState {
	s := api.ContainerState{Status: container.StateCreated}
	if t := st.Task; t != nil {
		s.StartedAt = t.Started
		if st.task.checks.Load() != nil {
			s.Health = healthOf(st.task.checks.Load())
		}
		if t.Exit != nil {
			s.Status, s.ExitStatus = container.StateExited, exitStatus(*t.Exit)
			return s
		}
		if t.Ready {
			s.Status = container.StateRunning // even if its init has not reconnected to a restarted node yet
		}
	}
	if st.session == nil {
		return s
	}
	pid, started := st.session.Command()
	switch {
	case subsystem.Closed(st.session.Exited()):
		s.Status, s.StartedAt, s.ExitStatus = container.StateExited, started, exitStatus(st.session.ExitStatus())
	case subsystem.Closed(st.session.Started()):
		s.Status, s.StartedAt, s.PID = container.StateRunning, started, pid
	}
	return s
}

func healthOf(s *health.State) *container.Health {
	h := &container.Health{Status: container.HealthStatus(s.Status), FailingStreak: s.FailingStreak}
	for _, r := range s.Log {
		h.Log = append(h.Log, &container.HealthcheckResult{Start: r.Start, End: r.End, ExitCode: r.ExitCode, Output: r.Output})
	}
	return h
}

// containerNetworks returns the sandbox's networks without the gateway bridge,
// which Docker does not show either.
func (st *sandboxState) containerNetworks() []api.ContainerNetwork {
	attached := st.attachments()
	list := make([]api.ContainerNetwork, 0, len(attached))
	for _, in := range attached {
		aliases := in.attachment.Aliases
		n := api.ContainerNetwork{
			Name: in.NetworkName, NetworkID: in.NetworkID, EndpointID: in.EndpointID,
			Addr: in.Addrs[0], MAC: in.MAC, Aliases: aliases, Static: st.task != nil,
			DNSNames: append([]string{st.Spec.Name}, aliases...),
		}
		if len(in.Addrs) > 1 {
			n.Addr6 = in.Addrs[1]
		}
		n.DNSNames = append(n.DNSNames, st.Spec.ID[:12])
		if h := st.Spec.Hostname; h != "" && !slices.Contains(n.DNSNames, h) {
			n.DNSNames = append(n.DNSNames, h)
		}
		list = append(list, n)
	}
	return list
}

// addProcess reads the command of an `ovnd run` from /proc; its name is shown as the
// container's image. If the command has ended and left a daemon, the container's PID is
// that of its init.
func addProcess(c *api.Container, initPID int) {
	if c.State.PID == 0 {
		return
	}
	if parent, ok := parentOf(c.State.PID); !ok || parent != initPID {
		c.State.PID = initPID
		return
	}
	if len(c.Args) > 0 {
		return
	}
	line, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(c.State.PID), "cmdline"))
	if err != nil || len(line) == 0 {
		return // it has just ended
	}
	for arg := range bytes.SplitSeq(bytes.TrimSuffix(line, []byte{0}), []byte{0}) {
		c.Args = append(c.Args, string(arg))
	}
	if c.Image == "" {
		c.Image = filepath.Base(c.Args[0])
	}
}
