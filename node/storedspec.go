package node

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/sandbox"
)

// taskOf converts a container to the task and sandbox specification that run it.
func (c *storedContainers) taskOf(s *storedContainer) (*cluster.Task, sandbox.Spec, error) {
	cfg, hc := s.Config, s.HostConfig
	task := &cluster.Task{
		ID: s.ID, Name: s.Name, Image: s.Image, Program: slices.Concat(cfg.Entrypoint, cfg.Cmd), Env: cfg.Env, Dir: cfg.WorkingDir, User: cfg.User,
		Hostname: cfg.Hostname, TTY: cfg.Tty, OpenStdin: cfg.OpenStdin, ReadOnly: hc.ReadonlyRootfs, StopSignal: cfg.StopSignal,
		StopGrace: defaultGrace, Groups: hc.GroupAdd, Limits: limitsOf(&hc.Resources), Sysctls: hc.Sysctls, Log: logLimits(hc.LogConfig),
		Labels: cfg.Labels, DNSSearch: hc.DNSSearch, DNSOptions: hc.DNSOptions,
	}
	task.CapAdd, task.CapDrop = capabilities(hc)
	task.Init = hc.Init != nil && *hc.Init
	// Options were checked at creation. Containers of earlier versions may have others, and
	// the machine may have fewer processors today.
	_, _ = setSecurity(task, hc)
	task.OOMScoreAdj, _ = oomScore(hc.OomScoreAdj)
	task.CPUs, _ = cpuList(hc.CpusetCpus)
	if cfg.StopTimeout != nil {
		task.StopGrace = time.Duration(*cfg.StopTimeout) * time.Second
	}
	if h := cfg.Healthcheck; h != nil && len(h.Test) > 0 {
		test := h.Test
		if test[0] == "CMD-SHELL" && len(cfg.Shell) > 0 {
			test = slices.Concat([]string{"CMD"}, cfg.Shell, test[1:])
		}
		task.Health = &cluster.HealthConfig{
			Test: test, Interval: h.Interval, Timeout: h.Timeout, StartPeriod: h.StartPeriod, StartInterval: h.StartInterval, Retries: h.Retries,
		}
	}
	for _, m := range s.Mounts {
		task.Mounts = append(task.Mounts, m.Task)
	}
	for _, u := range hc.Ulimits {
		task.Ulimits = append(task.Ulimits, cluster.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard})
	}
	for _, addr := range hc.DNS {
		task.DNS = append(task.DNS, addr.String())
	}
	for _, h := range hc.ExtraHosts {
		name, addr, ok := strings.Cut(h, "=")
		if !ok {
			name, addr, _ = strings.Cut(h, ":")
		}
		task.Hosts = append(task.Hosts, strings.Trim(addr, "[]")+" "+name)
	}
	env, hosts, err := c.links(s)
	if err != nil {
		return nil, sandbox.Spec{}, err
	}
	task.Env, task.Hosts = append(slices.Clone(env), task.Env...), append(task.Hosts, hosts...)
	m, err := c.sandboxes.inSwarm()
	if err != nil {
		return nil, sandbox.Spec{}, err
	}
	spec, err := taskSpec(task, m.HostAddr())
	if err != nil {
		return nil, spec, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	spec.Domain = cfg.Domainname
	return task, spec, c.shareNetwork(s, task, &spec)
}

// shareNetwork lets a container use the machine's network or another container's, if it
// was created that way.
func (c *storedContainers) shareNetwork(s *storedContainer, task *cluster.Task, spec *sandbox.Spec) (err error) {
	mode := s.HostConfig.NetworkMode
	if !mode.IsContainer() {
		spec.HostNetwork = mode == network.NetworkHost
		if s.isolated() {
			spec.ResolvConf, err = machineNames(overlay.ResolvConfPath, task)
		}
		return err
	}
	other := c.named(mode.ConnectedContainer())
	if other == nil {
		return cerrdefs.ErrNotFound.WithMessage("No such container: " + mode.ConnectedContainer())
	}
	c.mu.Lock()
	st := other.st
	c.mu.Unlock()
	if st == nil {
		return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("cannot join network of a non running container: %s", other.ID))
	}
	c.sandboxes.mu.Lock()
	defer c.sandboxes.mu.Unlock()
	spec.JoinNetwork, spec.ResolvConf, spec.Hostname, spec.HostNetwork = st.Init.PID, st.Spec.ResolvConf, st.Spec.Hostname, st.Spec.HostNetwork
	shared := st.fullSpec()
	spec.Hosts = append(shared.HostEntries(), spec.Hosts...)
	if spec.HostNetwork {
		spec.JoinNetwork = 0
	}
	return nil
}

// linkEnv returns the environment variables that describe a linked container.
func linkEnv(alias, parent string, to *storedContainer, addr string) []string {
	prefix := strings.ToUpper(strings.NewReplacer("-", "_", ".", "_").Replace(alias))
	env := []string{prefix + "_NAME=/" + parent + "/" + alias}
	ports := make([]string, 0, len(to.Config.ExposedPorts))
	for p := range to.Config.ExposedPorts {
		ports = append(ports, p.String())
	}
	slices.SortFunc(ports, func(a, b string) int {
		x, _ := strconv.Atoi(strings.Split(a, "/")[0])
		y, _ := strconv.Atoi(strings.Split(b, "/")[0])
		return x - y
	})
	for i, p := range ports {
		number, protocol, _ := strings.Cut(p, "/")
		url := protocol + "://" + addr + ":" + number
		if i == 0 {
			env = append(env, prefix+"_PORT="+url)
		}
		name := prefix + "_PORT_" + number + "_" + strings.ToUpper(protocol)
		env = append(env, name+"="+url, name+"_ADDR="+addr, name+"_PORT="+number, name+"_PROTO="+protocol)
	}
	for _, kv := range to.Config.Env {
		if name, _, _ := strings.Cut(kv, "="); name != "PATH" && name != "HOME" && name != "HOSTNAME" {
			env = append(env, prefix+"_ENV_"+kv)
		}
	}
	return env
}
