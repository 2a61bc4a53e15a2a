package containers

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// request converts a container to the request for its next task.
func (s *Store) request(rec *record) (req workload.Request, err error) {
	req = workload.Request{ID: rec.ID, Spec: rec.taskSpec(), Container: rec.taskOptions()}
	if req.Container.Image, err = s.cfg.Images.ByManifest(rec.Manifest); err != nil {
		return req, err
	}
	env, hosts, err := s.links(rec)
	if err != nil {
		return req, err
	}
	req.Spec.Env, req.Spec.Hosts = append(env, req.Spec.Env...), append(req.Spec.Hosts, hosts...)
	if mode := rec.HostConfig.NetworkMode; mode.IsContainer() {
		req.Container.JoinNetwork, err = s.networkOwner(mode.ConnectedContainer())
	}
	if rec.isolated() {
		return req, err
	}
	for _, name := range rec.networkOrder() {
		req.Networks = append(req.Networks, networkRequest(name, rec.Networks[name]))
	}
	req.Ports, err = s.portRequests(rec)
	return req, err
}

// networkOwner returns the task of the container that --network container:NAME names.
func (s *Store) networkOwner(name string) (*workload.Task, error) {
	other := s.named(name)
	if other == nil {
		return nil, cerrdefs.ErrNotFound.WithMessage("No such container: " + name)
	}
	if _, t := other.snapshot(); t != nil {
		return t, nil
	}
	return nil, cerrdefs.ErrConflict.WithMessage("cannot join network of a non running container: " + other.id)
}

// taskSpec returns the options that tasks of services have too.
func (rec *record) taskSpec() *model.Task {
	cfg, hc := rec.Config, rec.HostConfig
	spec := &model.Task{
		ID: rec.ID, Name: rec.Name, Image: rec.Image, Program: slices.Concat(cfg.Entrypoint, cfg.Cmd), Env: cfg.Env, Dir: cfg.WorkingDir, User: cfg.User,
		Hostname: cfg.Hostname, TTY: cfg.Tty, OpenStdin: cfg.OpenStdin, ReadOnly: hc.ReadonlyRootfs, StopSignal: cfg.StopSignal,
		StopGrace: workload.DefaultGrace, Groups: hc.GroupAdd, Limits: limitsOf(&hc.Resources), Sysctls: hc.Sysctls, Log: logLimits(hc.LogConfig),
		Labels: cfg.Labels, DNSSearch: hc.DNSSearch, DNSOptions: hc.DNSOptions, HostNetwork: hc.NetworkMode == network.NetworkHost,
		Init: hc.Init != nil && *hc.Init, OOMScoreAdj: hc.OomScoreAdj,
	}
	// Options were checked at creation. Containers of earlier versions may have others, and
	// the machine may have fewer CPUs today.
	_, _ = setSecurity(spec, hc)
	spec.CPUs, _ = cpuList(hc.CpusetCpus)
	if cfg.StopTimeout != nil {
		spec.StopGrace = time.Duration(*cfg.StopTimeout) * time.Second
	}
	if h := cfg.Healthcheck; h != nil && len(h.Test) > 0 {
		spec.Health = workload.HealthSpec(h)
		if h.Test[0] == "CMD-SHELL" && len(cfg.Shell) > 0 {
			spec.Health.Test = slices.Concat([]string{"CMD"}, cfg.Shell, h.Test[1:])
		}
	}
	for _, m := range rec.Mounts {
		spec.Mounts = append(spec.Mounts, m.Task)
	}
	for _, u := range hc.Ulimits {
		spec.Ulimits = append(spec.Ulimits, model.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard})
	}
	for _, addr := range hc.DNS {
		spec.DNS = append(spec.DNS, addr.String())
	}
	for _, h := range hc.ExtraHosts {
		name, addr, ok := strings.Cut(h, "=")
		if !ok {
			name, addr, _ = strings.Cut(h, ":")
		}
		spec.Hosts = append(spec.Hosts, strings.Trim(addr, "[]")+" "+name)
	}
	return spec
}

// taskOptions returns the options that only containers have, without those that refer to
// images and other containers.
func (rec *record) taskOptions() *workload.ContainerOptions {
	hc := *rec.HostConfig
	completePaths(&hc) // earlier versions did not store them
	return &workload.ContainerOptions{
		Domain: rec.Config.Domainname, NoNetwork: rec.isolated(), StdinOnce: rec.Config.StdinOnce,
		GatewayDevice: !rec.DirectRoute, FixedIDs: !rec.ChangesIDs,
		Rows: uint16(min(hc.ConsoleSize[0], math.MaxUint16)), Columns: uint16(min(hc.ConsoleSize[1], math.MaxUint16)),
		MaskedPaths: hc.MaskedPaths, ReadonlyPaths: hc.ReadonlyPaths,
		ShmSize: hc.ShmSize, HostIPC: hc.IpcMode.IsHost(), NoShm: hc.IpcMode.IsNone(), HostCgroups: hc.CgroupnsMode.IsHost(),
	}
}

func networkRequest(name string, settings *network.EndpointSettings) workload.Network {
	nw := workload.Network{Target: name, Aliases: settings.Aliases, Links: linkNames(settings.Links), MAC: net.HardwareAddr(settings.MacAddress)}
	nw.GwPriority = settings.GwPriority
	nw.Device, _ = interfaceName(settings) // checked when the container was connected
	if ipam := settings.IPAMConfig; ipam != nil {
		nw.IP, nw.IP6 = ipam.IPv4Address, ipam.IPv6Address
	}
	return nw
}

// portRequests returns a container's ports.
func (s *Store) portRequests(rec *record) ([]workload.Port, error) {
	binding, err := s.hostBinding(rec)
	if err != nil {
		return nil, err
	}
	return rec.portRequests(binding)
}

// hostBinding returns the address that a container's networks give to its ports without one.
func (s *Store) hostBinding(rec *record) (netip.Addr, error) {
	for _, name := range rec.networkOrder() {
		nw, _ := s.cfg.Overlay.Local.Find(name) // overlays have no such option
		addr, err := dockerfields.HostBinding(nw.Options)
		if err != nil {
			return addr, invalidOption("network %s: %v", name, err)
		}
		if addr.IsValid() && !addr.IsUnspecified() {
			return addr, nil
		}
	}
	return netip.IPv4Unspecified(), nil
}

// portRequests returns the ports of --publish and --publish-all. Those without an address get defaultAddr.
func (rec *record) portRequests(defaultAddr netip.Addr) (list []workload.Port, err error) {
	bindings := network.PortMap{}
	if rec.HostConfig.PublishAllPorts {
		for port := range rec.Config.ExposedPorts {
			bindings[port] = []network.PortBinding{{}}
		}
	}
	maps.Copy(bindings, rec.HostConfig.PortBindings)
	for _, port := range slices.SortedFunc(maps.Keys(bindings), func(a, b network.Port) int { return strings.Compare(a.String(), b.String()) }) {
		for _, b := range bindings[port] {
			p := workload.Port{Target: port.Num(), HostIP: cmp.Or(b.HostIP, defaultAddr)}
			if p.Protocol, err = portProtocol(string(port.Proto())); err != nil {
				return nil, err
			}
			if b.HostPort != "" {
				r, err := network.ParsePortRange(b.HostPort)
				if err != nil {
					return nil, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("invalid port specification: %q", b.HostPort))
				}
				p.First, p.Last = r.Start(), r.End()
			}
			list = append(list, p)
		}
	}
	return list, nil
}

func portProtocol(name string) (directory.Protocol, error) {
	switch name {
	case "udp":
		return directory.UDP, nil
	case "sctp":
		return 0, portFailure(errors.New("only TCP and UDP ports can be published"))
	}
	return directory.TCP, nil
}

// portFailure returns Docker's error for a port that cannot be published.
func portFailure(err error) error {
	return cerrdefs.ErrUnknown.WithMessage(fmt.Sprintf("failed to set up container networking: driver failed programming external connectivity: %v", err))
}
