package spec

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distribution/reference"
	"github.com/docker/go-units"
	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/api/genericresource"
	"github.com/moby/swarmkit/v2/api/naming"
	"github.com/moby/swarmkit/v2/manager/allocator/networkallocator"
	"github.com/moby/swarmkit/v2/template"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// defaultStopGrace is Docker's default for a service that sets none.
	defaultStopGrace = 10 * time.Second
	// BridgeNetwork is a host's own network in Docker. In ovnd it stands for the
	// gateway bridge, which each sandbox has anyway.
	BridgeNetwork = "bridge"
	// HostNetwork is the name of the machine's own network.
	HostNetwork = "host"
)

// TaskFromAPI converts a task of the swarm, without its secrets and configs. desc
// describes this node. The error says why this node cannot run the task.
func TaskFromAPI(t *swarmapi.Task, desc *swarmapi.NodeDescription) (*model.Task, error) {
	t, err := expand(t, desc)
	if err != nil {
		return nil, err
	}
	if err := checkTaskSpec(&t.Spec); err != nil {
		return nil, err
	}
	return translate(t)
}

// expand returns a shallow copy of t with its templates expanded.
func expand(t *swarmapi.Task, desc *swarmapi.NodeDescription) (*swarmapi.Task, error) {
	if t.Spec.GetContainer() == nil {
		return nil, errNoContainer
	}
	c, err := template.ExpandContainerSpec(desc, t)
	if err != nil {
		return nil, err
	}
	expanded := *t
	expanded.Spec.Runtime = &swarmapi.TaskSpec_Container{Container: c}
	return &expanded, nil
}

// translate converts a task that has been expanded and checked.
func translate(t *swarmapi.Task) (_ *model.Task, err error) {
	spec := t.Spec.GetContainer()
	task := &model.Task{
		ID:            t.ID,
		Name:          naming.Task(t),
		ServiceID:     t.ServiceID,
		ServiceName:   t.ServiceAnnotations.Name,
		NodeID:        t.NodeID,
		Slot:          t.Slot,
		IsJob:         t.JobIteration != nil,
		Program:       spec.Command,
		Args:          spec.Args,
		Env:           slices.Concat(spec.Env, genericresource.EnvFormat(t.AssignedGenericResources, "DOCKER_RESOURCE")),
		Dir:           spec.Dir,
		User:          spec.User,
		Hostname:      spec.Hostname,
		TTY:           spec.TTY,
		OpenStdin:     spec.OpenStdin,
		ReadOnly:      spec.ReadOnly,
		CapAdd:        spec.CapabilityAdd,
		Init:          spec.Init != nil && spec.Init.Value,
		NoInit:        spec.Init != nil && !spec.Init.Value,
		Groups:        spec.Groups,
		CapDrop:       spec.CapabilityDrop,
		StopSignal:    spec.StopSignal,
		StopGrace:     stopGrace(spec),
		Health:        healthFromAPI(spec.Healthcheck),
		Sysctls:       spec.Sysctls,
		Hosts:         spec.Hosts,
		ServiceLabels: t.ServiceAnnotations.Labels,
	}
	if task.Way, err = label.VIP.Parse(task.ServiceLabels); err != nil && task.ServiceLabels[label.VIP.Key] != "" {
		return nil, err
	}
	task.Image, task.Command = imageNames(spec.Image)
	if spec.PullOptions != nil {
		task.RegistryAuth = spec.PullOptions.RegistryAuth
	}
	task.Labels = containerLabels(t, spec, task.Name)
	if dns := spec.DNSConfig; dns != nil {
		task.DNS, task.DNSSearch, task.DNSOptions = dns.Nameservers, dns.Search, dns.Options
	}
	for _, m := range spec.Mounts {
		task.Mounts = append(task.Mounts, mountFromAPI(&m))
	}
	for _, u := range spec.Ulimits {
		task.Ulimits = append(task.Ulimits, model.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard})
	}
	task.OOMScoreAdj = int(spec.OomScoreAdj)
	setPrivileges(task, spec.Privileges)
	task.Limits = resourceLimits(&t.Spec)
	if task.Log, err = logLimits(t.LogDriver); err != nil {
		return nil, err
	}
	if task.Networks, err = taskNetworks(t); err != nil {
		return nil, err
	}
	task.HostNetwork = slices.ContainsFunc(t.Networks, onHost)
	if task.Ports, err = taskPorts(t.Endpoint, spec.Labels); err != nil {
		return nil, err
	}
	return task, nil
}

func setPrivileges(task *model.Task, p *swarmapi.Privileges) {
	if p == nil {
		return
	}
	task.NoNewPrivileges = p.NoNewPrivileges
	if p.Seccomp == nil {
		return
	}
	switch p.Seccomp.Mode {
	case swarmapi.Privileges_SeccompOpts_UNCONFINED:
		task.Unconfined = true
	case swarmapi.Privileges_SeccompOpts_CUSTOM:
		task.Seccomp = string(p.Seccomp.Profile)
	case swarmapi.Privileges_SeccompOpts_DEFAULT:
	}
}

// imageNames returns a reference in Docker's short form, and without registry, tag and
// digest. It returns an image that is not a valid reference unchanged.
func imageNames(image string) (familiar, command string) {
	named, err := reference.ParseNormalizedNamed(image)
	if err != nil {
		return image, image
	}
	command = reference.Path(named)
	if reference.Domain(named) == dockerHub {
		command = reference.FamiliarName(named) // without library/
	}
	return reference.FamiliarString(reference.TagNameOnly(named)), command
}

// isPinned reports whether an image has a digest. Tasks run such images as containers,
// and others as programs of the node.
func isPinned(image string) bool {
	named, err := reference.ParseNormalizedNamed(image)
	if err != nil {
		return false
	}
	_, pinned := named.(reference.Digested)
	return pinned
}

// dockerHub is the default registry of references.
const dockerHub = "docker.io"

// mountFromAPI converts a mount that checkMount has accepted.
func mountFromAPI(m *swarmapi.Mount) model.TaskMount {
	out := model.TaskMount{Source: m.Source, Target: m.Target, ReadOnly: m.ReadOnly}
	switch m.Type {
	case swarmapi.MountTypeVolume:
		out.Type = model.MountVolume
		if o := m.VolumeOptions; o != nil {
			out.NoCopy, out.Subpath = o.NoCopy, o.Subpath
			if o.DriverConfig != nil {
				out.New = &model.NewVolume{Labels: o.Labels, Options: o.DriverConfig.Options}
			} else if len(o.Labels) > 0 {
				out.New = &model.NewVolume{Labels: o.Labels}
			}
		}
	case swarmapi.MountTypeTmpfs:
		out.Type = model.MountTmpfs
		if o := m.TmpfsOptions; o != nil {
			out.Size, out.Mode = o.SizeBytes, o.Mode
			_ = out.SetTmpfs(strings.Join(tmpfsOptions(o), ",")) // checkMount has accepted them
		}
	}
	return out
}

func stopGrace(spec *swarmapi.ContainerSpec) time.Duration {
	if spec.StopGracePeriod == nil {
		return defaultStopGrace
	}
	d, _ := gogotypes.DurationFromProto(spec.StopGracePeriod)
	return max(d, 0)
}

func healthFromAPI(h *swarmapi.HealthConfig) *model.HealthConfig {
	if h == nil || len(h.Test) == 0 {
		return nil
	}
	duration := func(p *gogotypes.Duration) time.Duration {
		d, _ := gogotypes.DurationFromProto(p)
		return d
	}
	return &model.HealthConfig{
		Test:          h.Test,
		Interval:      duration(h.Interval),
		Timeout:       duration(h.Timeout),
		StartPeriod:   duration(h.StartPeriod),
		StartInterval: duration(h.StartInterval),
		Retries:       int(h.Retries),
	}
}

// containerLabels returns the labels of the spec, and the labels by which Docker's
// tools recognise a task.
func containerLabels(t *swarmapi.Task, spec *swarmapi.ContainerSpec, name string) map[string]string {
	labels := maps.Clone(spec.Labels)
	if labels == nil {
		labels = make(map[string]string)
	}
	maps.Copy(labels, t.Annotations.Labels)
	for k, v := range map[string]string{
		"task":         "", // marks a task of a swarm
		"task.id":      t.ID,
		"task.name":    name,
		"node.id":      t.NodeID,
		"service.id":   t.ServiceID,
		"service.name": t.ServiceAnnotations.Name,
	} {
		labels[SwarmLabelPrefix+k] = v
	}
	return labels
}

// SwarmLabelPrefix begins the labels that are reserved for Docker.
const SwarmLabelPrefix = "com.docker.swarm."

// logLimits parses the options max-size and max-file of Docker's log drivers.
func logLimits(d *swarmapi.Driver) (model.LogLimits, error) {
	var limits model.LogLimits
	if d == nil {
		return limits, nil
	}
	if d.Name == "none" { // keep the end of the log, which may say why the task has failed
		return model.LogLimits{MaxSize: 64 << 10, MaxFiles: 1}, nil
	}
	if d.Name != "" && d.Name != "json-file" && d.Name != "local" {
		return limits, fmt.Errorf("--log-driver %s is not supported: leave it out or use json-file", d.Name)
	}
	var p problems
	for _, k := range slices.Sorted(maps.Keys(d.Options)) {
		var err error
		v := d.Options[k]
		switch k {
		case "max-size":
			limits.MaxSize, err = units.FromHumanSize(v)
		case "max-file":
			limits.MaxFiles, err = strconv.Atoi(v)
		default:
			p.addf("--log-opt %s is not supported: use max-size and max-file", k)
		}
		if err != nil || limits.MaxSize < 0 || limits.MaxFiles < 0 {
			p.addf("--log-opt %s=%s: want a positive number (max-size is in bytes, and may end in k, m or g)", k, v)
			limits = model.LogLimits{}
		}
	}
	return limits, p.err()
}

// taskNetworks returns the task's networks, ingress first.
func taskNetworks(t *swarmapi.Task) ([]model.TaskNetwork, error) {
	var nets []model.TaskNetwork
	for _, na := range t.Networks {
		if na.Network == nil {
			continue
		}
		name := na.Network.Spec.Annotations.Name
		if na.Network.Spec.Annotations.Labels[networkallocator.PredefinedLabel] == "true" {
			if name == BridgeNetwork || name == HostNetwork {
				continue
			}
			return nil, swarmScopeOnly(name)
		}
		nw, err := NetworkFromAPI(na.Network)
		if err != nil {
			return nil, err
		}
		tn := model.TaskNetwork{Network: nw, Aliases: na.Aliases, VIP: virtualIP(t.Endpoint, nw.ID)}
		if tn.Addrs, err = PrefixesFromAPI(na.Addresses); err != nil {
			return nil, err
		}
		if len(tn.Addrs) == 0 {
			return nil, fmt.Errorf("the swarm allocated no address on network %s", name)
		}
		nets = append(nets, tn)
	}
	slices.SortStableFunc(nets, func(a, b model.TaskNetwork) int {
		switch {
		case a.Network.Ingress == b.Network.Ingress:
			return 0
		case a.Network.Ingress:
			return -1
		}
		return 1
	})
	return nets, nil
}

// onHost reports whether an attachment belongs to the machine's own network.
func onHost(na *swarmapi.NetworkAttachment) bool {
	return na.Network != nil && na.Network.Spec.Annotations.Name == HostNetwork && na.Network.Spec.Annotations.Labels[networkallocator.PredefinedLabel] == "true"
}

// virtualIP returns a service's address on a network, or the zero Addr if it has none.
func virtualIP(e *swarmapi.Endpoint, networkID string) netip.Addr {
	if e == nil {
		return netip.Addr{}
	}
	for _, v := range e.VirtualIPs {
		if v.NetworkID != networkID {
			continue
		}
		if p, err := netip.ParsePrefix(v.Addr); err == nil {
			return p.Addr()
		}
	}
	return netip.Addr{}
}

// taskPorts returns a port for each address at which it opens. labels are the container's.
func taskPorts(e *swarmapi.Endpoint, labels map[string]string) ([]model.TaskPort, error) {
	if e == nil {
		return nil, nil
	}
	ports := make([]model.TaskPort, 0, len(e.Ports))
	for _, p := range e.Ports {
		addrs, err := hostIPs(p, labels)
		if err != nil {
			return nil, err
		}
		for _, addr := range addrs {
			ports = append(ports, model.TaskPort{Port: portFromAPI(p), HostMode: p.PublishMode == swarmapi.PublishModeHost, HostIP: addr})
		}
	}
	return ports, nil
}

// portFromAPI converts a port that has been checked. directory.Protocol has the same
// numbers as SwarmKit.
func portFromAPI(p *swarmapi.PortConfig) directory.Port {
	return directory.Port{
		Name:      p.Name,
		Protocol:  directory.Protocol(p.Protocol),
		Target:    uint16(p.TargetPort),
		Published: uint16(p.PublishedPort),
	}
}
