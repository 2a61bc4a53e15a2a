package apiserver

import (
	"cmp"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/docker/go-units"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/storage"
	"github.com/moby/moby/client/pkg/versions"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/model"
)

// isActive reports whether the command runs or waits for its restart.
func isActive(c model.Container) bool {
	return c.Running() || c.State.Status == container.StateRestarting
}

// portName returns a port as Docker writes it: "80/tcp".
func portName(port uint16, protocol string) string { return fmt.Sprintf("%d/%s", port, protocol) }

// summary returns the container's line of `docker ps`.
func summary(c model.Container, now time.Time) container.Summary {
	out := container.Summary{
		ID: c.ID, Names: []string{"/" + c.Name}, Image: c.Image, ImageID: c.ImageID, Command: commandLine(c.Args),
		Created: c.Created.Unix(), Ports: []container.PortSummary{}, Labels: notNil(c.Labels),
		State: c.State.Status, Status: statusText(c.State, now),
		NetworkSettings: &container.NetworkSettingsSummary{Networks: endpointSettings(c)},
		Mounts:          append([]container.MountPoint{}, c.Mounts...),
	}
	out.HostConfig.NetworkMode, out.HostConfig.Annotations = networkMode(c), c.Annotations
	for _, p := range c.Ports {
		out.Ports = append(out.Ports, container.PortSummary{IP: p.HostIP, PrivatePort: p.Target, PublicPort: p.Published, Type: p.Protocol})
	}
	if h := c.State.Health; h != nil {
		out.Health = &container.HealthSummary{Status: h.Status, FailingStreak: h.FailingStreak}
	}
	return out
}

// commandLine returns a command as Docker shows it: arguments with spaces are in
// quotes.
func commandLine(args []string) string {
	out := slices.Clone(args)
	for i, arg := range out {
		if i > 0 && strings.Contains(arg, " ") {
			out[i] = "'" + arg + "'"
		}
	}
	return strings.Join(out, " ")
}

// statusText returns the STATUS of `docker ps`.
func statusText(s model.ContainerState, now time.Time) string {
	switch {
	case s.Status == container.StatePaused:
		return "Up " + units.HumanDuration(now.Sub(s.StartedAt)) + " (Paused)"
	case s.Status == container.StateRestarting:
		return fmt.Sprintf("Restarting (%d) %s ago", s.Code, units.HumanDuration(now.Sub(s.FinishedAt)))
	case s.Status == container.StateRunning:
		text := "Up " + units.HumanDuration(now.Sub(s.StartedAt))
		switch healthStatus(s.Health) {
		case container.NoHealthcheck:
			return text
		case container.Starting:
			return text + " (health: starting)"
		default:
			return text + " (" + string(s.Health.Status) + ")"
		}
	case s.StartedAt.IsZero() && s.FinishedAt.IsZero():
		return "Created"
	case s.FinishedAt.IsZero():
		return ""
	}
	return fmt.Sprintf("Exited (%d) %s ago", s.Code, units.HumanDuration(now.Sub(s.FinishedAt)))
}

func healthStatus(h *container.Health) container.HealthStatus {
	if h == nil || h.Status == "" {
		return container.NoHealthcheck
	}
	return h.Status
}

// inspectContainer returns the output of `docker inspect`. Fields without an equivalent
// in ovnd, such as cgroups, are empty.
func inspectContainer(c model.Container) container.InspectResponse {
	program, args := splitCommand(c.Args)
	out := container.InspectResponse{
		ID: c.ID, Name: "/" + c.Name, Created: c.Created.UTC().Format(time.RFC3339Nano),
		Path: program, Args: args, Image: cmp.Or(c.ImageID, c.Image), LogPath: c.LogPath,
		Platform: runtime.GOOS, State: inspectState(c.State),
		HostConfig: hostConfig(c), Config: containerConfig(c),
		Mounts: append([]container.MountPoint{}, c.Mounts...),
		NetworkSettings: &container.NetworkSettings{
			SandboxID: c.ID, Ports: portMap(c.Ports), Networks: endpointSettings(c),
		},
	}
	if c.Stored != nil {
		out.RestartCount, out.Driver = c.Stored.RestartCount, "overlayfs"
		out.GraphDriver = &storage.DriverData{Name: out.Driver}
	}
	return out
}

// legacyInspect repeats the addresses on the default network in the fields that Docker
// used before API version 1.52. Some clients, docker-py among them, request the newest
// version but still read these fields.
type legacyInspect struct {
	container.InspectResponse
	NetworkSettings legacyNetworkSettings
}

type legacyNetworkSettings struct {
	*container.NetworkSettings
	Bridge                 string
	HairpinMode            bool
	LinkLocalIPv6Address   string
	LinkLocalIPv6PrefixLen int
	EndpointID             string
	Gateway                netip.Addr
	GlobalIPv6Address      netip.Addr
	GlobalIPv6PrefixLen    int
	IPAddress              netip.Addr
	IPPrefixLen            int
	IPv6Gateway            netip.Addr
	MacAddress             network.HardwareAddr
}

// inspectFor returns the response for clients of an API version.
func inspectFor(version string, out container.InspectResponse) any {
	if versions.LessThan(version, "1.45") && len(out.ID) > 12 {
		for name, ep := range out.NetworkSettings.Networks {
			if name != network.NetworkBridge {
				ep.Aliases = append(slices.Clone(ep.Aliases), out.ID[:12])
			}
		}
	}
	legacy := legacyInspect{InspectResponse: out, NetworkSettings: legacyNetworkSettings{NetworkSettings: out.NetworkSettings}}
	if ep := out.NetworkSettings.Networks[network.NetworkBridge]; ep != nil {
		s := &legacy.NetworkSettings
		s.EndpointID, s.Gateway, s.GlobalIPv6Address, s.GlobalIPv6PrefixLen = ep.EndpointID, ep.Gateway, ep.GlobalIPv6Address, ep.GlobalIPv6PrefixLen
		s.IPAddress, s.IPPrefixLen, s.IPv6Gateway, s.MacAddress = ep.IPAddress, ep.IPPrefixLen, ep.IPv6Gateway, ep.MacAddress
	}
	return legacy
}

func splitCommand(args []string) (program string, rest []string) {
	if len(args) == 0 {
		return "", []string{}
	}
	return args[0], append([]string{}, args[1:]...)
}

func inspectState(s model.ContainerState) *container.State {
	return &container.State{
		Status: s.Status, Running: s.Status == container.StateRunning || s.Status == container.StatePaused || s.Status == container.StateRestarting,
		Paused: s.Status == container.StatePaused, Restarting: s.Status == container.StateRestarting, Pid: s.PID,
		ExitCode: s.Code, Error: s.Error, Health: s.Health, OOMKilled: s.OOMKilled,
		StartedAt: s.StartedAt.UTC().Format(time.RFC3339Nano), FinishedAt: s.FinishedAt.UTC().Format(time.RFC3339Nano),
	}
}

func containerConfig(c model.Container) *container.Config {
	if c.Stored != nil {
		return c.Stored.Config
	}
	cfg := &container.Config{
		Hostname: c.Hostname, User: c.User, Tty: c.TTY, OpenStdin: c.OpenStdin,
		Env: append([]string{}, c.Env...), Cmd: c.Args, Healthcheck: c.Health, Image: c.Image,
		WorkingDir: c.Dir, Labels: notNil(c.Labels), StopSignal: c.StopSignal,
	}
	if c.StopGrace > 0 {
		seconds := int((c.StopGrace + time.Second - 1) / time.Second)
		cfg.StopTimeout = &seconds
	}
	for _, p := range c.Ports {
		if port, err := network.ParsePort(portName(p.Target, p.Protocol)); err == nil {
			if cfg.ExposedPorts == nil {
				cfg.ExposedPorts = network.PortSet{}
			}
			cfg.ExposedPorts[port] = struct{}{}
		}
	}
	return cfg
}

func hostConfig(c model.Container) *container.HostConfig {
	if c.Stored != nil {
		return c.Stored.HostConfig
	}
	hc := &container.HostConfig{}
	if c.Host != nil {
		*hc = *c.Host
	}
	hc.NetworkMode, hc.PortBindings = container.NetworkMode(networkMode(c)), published(c.Ports)
	hc.RestartPolicy = container.RestartPolicy{Name: container.RestartPolicyDisabled}
	hc.LogConfig = container.LogConfig{Type: "local", Config: map[string]string{}}
	hc.ReadonlyRootfs, hc.ExtraHosts, hc.DNSOptions, hc.DNSSearch = c.ReadOnly, c.Hosts, c.DNSOptions, c.DNSSearch
	for _, s := range c.DNS {
		if addr, err := netip.ParseAddr(s); err == nil {
			hc.DNS = append(hc.DNS, addr)
		}
	}
	for i := range c.Ulimits {
		hc.Ulimits = append(hc.Ulimits, &c.Ulimits[i])
	}
	for _, m := range c.Mounts {
		if m.Type != mount.TypeBind {
			hc.Mounts = append(hc.Mounts, mount.Mount{Type: m.Type, Source: m.Name, Target: m.Destination, ReadOnly: !m.RW})
			continue
		}
		mode := "rw"
		if !m.RW {
			mode = "ro"
		}
		hc.Binds = append(hc.Binds, m.Source+":"+m.Destination+":"+mode)
	}
	return hc
}

// networkMode returns the main network that `docker ps` and inspect show: "default" for
// a task, as in Docker, else the first network.
func networkMode(c model.Container) string {
	if c.Stored != nil {
		return string(c.Stored.HostConfig.NetworkMode)
	}
	onHost := len(c.Networks) == 1 && c.Networks[0].Name == network.NetworkHost
	overlayTask := remote.IsTask(c) && !onHost
	if overlayTask || len(c.Networks) == 0 {
		return "default"
	}
	return c.Networks[0].Name
}

func endpointSettings(c model.Container) map[string]*network.EndpointSettings {
	out := make(map[string]*network.EndpointSettings, len(c.Networks))
	for _, n := range c.Networks {
		s := &network.EndpointSettings{
			NetworkID: n.NetworkID, EndpointID: n.EndpointID, Aliases: n.Aliases, DNSNames: n.DNSNames,
		}
		if n.MAC != [6]byte{} {
			s.MacAddress = slices.Clone(n.MAC[:])
		}
		addr := n.Addr.Addr()
		if addr.Is4() {
			s.IPAddress, s.IPPrefixLen, s.Gateway = addr, n.Addr.Bits(), n.Gateway
		} else if addr.Is6() {
			s.GlobalIPv6Address, s.GlobalIPv6PrefixLen, s.IPv6Gateway = addr, n.Addr.Bits(), n.Gateway
		}
		if n.Addr6.IsValid() {
			s.GlobalIPv6Address, s.GlobalIPv6PrefixLen, s.IPv6Gateway = n.Addr6.Addr(), n.Addr6.Bits(), n.Gateway6
		}
		if c.Stored != nil && c.Stored.Networks[n.Name] != nil {
			asked := c.Stored.Networks[n.Name]
			if s.MacAddress == nil { // it is not running
				s.MacAddress = asked.MacAddress
			}
			s.IPAMConfig, s.Links, s.Aliases, s.DriverOpts, s.GwPriority = asked.IPAMConfig, asked.Links, asked.Aliases, asked.DriverOpts, asked.GwPriority
		} else if n.Static {
			s.IPAMConfig = &network.EndpointIPAMConfig{IPv4Address: s.IPAddress, IPv6Address: s.GlobalIPv6Address}
		}
		out[n.Name] = s
	}
	return out
}

// portMap returns all ports. Ports that are only exposed have no binding.
func portMap(ports []model.ContainerPort) network.PortMap {
	out := published(ports)
	for _, p := range ports {
		if port, err := network.ParsePort(portName(p.Target, p.Protocol)); err == nil && out[port] == nil {
			out[port] = nil
		}
	}
	return out
}

// published returns the published ports.
func published(ports []model.ContainerPort) network.PortMap {
	out := network.PortMap{}
	for _, p := range ports {
		port, err := network.ParsePort(portName(p.Target, p.Protocol))
		if err == nil && p.Published != 0 {
			out[port] = append(out[port], network.PortBinding{HostIP: p.HostIP, HostPort: fmt.Sprint(p.Published)})
		}
	}
	return out
}

func notNil(m map[string]string) map[string]string {
	if m == nil {
		return map[string]string{}
	}
	return m
}
