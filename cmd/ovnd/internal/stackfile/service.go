package stackfile

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/distribution/reference"
	"github.com/docker/cli/cli/compose/convert"
	"github.com/docker/cli/opts"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/model"
)

// onlyForImages is the reason why programs of the machine ignore a key.
const onlyForImages = "it applies only to container images, and this service runs a program of the machine"

// IsProgram reports whether an image is sure to name a program of the nodes.
func IsProgram(image string) bool {
	repository, _, _ := strings.Cut(image, ":")
	return repository == "host" || strings.HasPrefix(repository, "host/") || strings.HasPrefix(repository, "ovnd/")
}

func (c *converter) service(s types.ServiceConfig) (service Service, err error) {
	if service.Build, err = c.chooseImage(&s); err != nil {
		return service, err
	}
	if c.isCompose && s.Name == model.TestCommand {
		c.warn(`service %s has the name of the command, so that name leads to both: rename the service, or give it a profile`, s.Name)
	}
	deploy := valueOf(s.Deploy)
	service.Spec = swarm.ServiceSpec{
		Name: c.serviceName(s.Name), Labels: c.labels(deploy.Labels),
		TaskTemplate:   swarm.TaskSpec{ContainerSpec: c.containerSpec(&s), Placement: placement(&deploy.Placement)},
		EndpointSpec:   &swarm.EndpointSpec{Mode: swarm.ResolutionMode(strings.ToLower(deploy.EndpointMode))},
		UpdateConfig:   updateConfig(deploy.UpdateConfig),
		RollbackConfig: updateConfig(deploy.RollbackConfig),
	}
	spec, task := &service.Spec, &service.Spec.TaskTemplate
	spec.Labels[convert.LabelImage] = s.Image
	if c.isCompose && spec.UpdateConfig != nil {
		spec.UpdateConfig.Monitor = 0 // Compose does not wait for that time
	}
	if s.Logging != nil {
		task.LogDriver = &swarm.Driver{Name: s.Logging.Driver, Options: s.Logging.Options}
	}
	var dependsErr, networksErr error
	service.DependsOn, dependsErr = c.dependencies(&s)
	service.NeverPull = s.PullPolicy == types.PullPolicyNever && !IsProgram(s.Image)
	if s.PullPolicy != "" && s.PullPolicy != types.PullPolicyNever {
		c.ignore(s.Name, "pull_policy", "")
	}
	task.Networks, networksErr = c.attachments(&s)
	return service, errors.Join(
		dependsErr, networksErr, setMode(spec, &s), setResources(task, &s), c.setRestart(spec, &s),
		checkConfinement(&s), c.setPrivileges(task.ContainerSpec, &s), setDNS(task.ContainerSpec, &s),
		c.addPorts(spec, &s), c.addMounts(&service, &s), c.addFileReferences(task.ContainerSpec, &s),
	)
}

// chooseImage checks a service's image. For one that the file builds it says how.
func (c *converter) chooseImage(s *types.ServiceConfig) (build *Build, err error) {
	switch {
	case s.Build == nil && s.Image == "":
		return nil, errors.New(`it has no image: add "image:"`)
	case s.Build == nil:
	case s.Image != "" && !c.isCompose:
		c.ignore(s.Name, "build", "")
	default:
		s.Image = cmp.Or(s.Image, strings.ToLower(c.name+"-"+s.Name)) // as Compose names it
		build = c.build(s)
	}
	if _, err := reference.ParseAnyReference(s.Image); err != nil {
		return nil, fmt.Errorf("image %q: %w", s.Image, err)
	}
	return build, nil
}

func (c *converter) containerSpec(s *types.ServiceConfig) *swarm.ContainerSpec {
	spec := &swarm.ContainerSpec{
		Image: s.Image, Command: s.Entrypoint, Args: s.Command, Env: environment(s.Environment), Dir: s.WorkingDir,
		User: s.User, Groups: s.GroupAdd, Hostname: s.Hostname, Labels: c.labels(s.Labels),
		Hosts: hosts(s.ExtraHosts), Healthcheck: healthcheck(s.HealthCheck),
		StopSignal: s.StopSignal, StopGracePeriod: (*time.Duration)(s.StopGracePeriod),
		TTY: s.Tty, OpenStdin: s.StdinOpen, ReadOnly: s.ReadOnly, Init: s.Init, Isolation: container.Isolation(s.Isolation),
		Sysctls: s.Sysctls, Ulimits: ulimits(s.Ulimits),
	}
	if h := spec.Healthcheck; h != nil && len(h.Test) > 2 && h.Test[0] == "CMD-SHELL" {
		c.warn(`service %s: the health check runs only %q, as in Docker: write the whole command in one string after CMD-SHELL`, s.Name, h.Test[1])
	}
	spec.CapabilityAdd, spec.CapabilityDrop = opts.EffectiveCapAddCapDrop(s.CapAdd, s.CapDrop)
	// An empty entrypoint removes the image's. A spec says so by one empty word.
	if c.isCompose && s.Entrypoint != nil && len(s.Entrypoint) == 0 && !IsProgram(s.Image) {
		spec.Command = []string{""}
	}
	switch {
	case s.OomScoreAdj < 0:
		c.ignore(s.Name, "oom_score_adj", "only root may set it below 0")
	case s.OomScoreAdj > 0 && IsProgram(s.Image):
		c.ignore(s.Name, "oom_score_adj", onlyForImages)
	default:
		spec.OomScoreAdj = s.OomScoreAdj
	}
	return spec
}

func environment(variables types.MappingWithEquals) (list []string) {
	for name, value := range variables {
		if value != nil {
			name += "=" + *value
		}
		list = append(list, name)
	}
	slices.Sort(list)
	return list
}

// hosts returns lines of /etc/hosts.
func hosts(addrs types.HostsList) (lines []string) {
	for _, name := range sortedKeys(addrs) {
		for _, addr := range addrs[name] {
			lines = append(lines, addr+" "+name)
		}
	}
	return lines
}

func setDNS(spec *swarm.ContainerSpec, s *types.ServiceConfig) error {
	if len(s.DNS)+len(s.DNSSearch)+len(s.DNSOpts) == 0 {
		return nil
	}
	spec.DNSConfig = &swarm.DNSConfig{Search: s.DNSSearch, Options: s.DNSOpts}
	for _, text := range s.DNS {
		addr, err := netip.ParseAddr(text)
		if err != nil {
			return fmt.Errorf("dns %q: want an IP address", text)
		}
		spec.DNSConfig.Nameservers = append(spec.DNSConfig.Nameservers, addr)
	}
	return nil
}

func healthcheck(h *types.HealthCheckConfig) *container.HealthConfig {
	switch {
	case h == nil:
		return nil
	case h.Disable:
		return &container.HealthConfig{Test: []string{"NONE"}}
	}
	return &container.HealthConfig{
		Test: h.Test, Retries: int(valueOf(h.Retries)),
		Timeout: time.Duration(valueOf(h.Timeout)), Interval: time.Duration(valueOf(h.Interval)),
		StartPeriod: time.Duration(valueOf(h.StartPeriod)), StartInterval: time.Duration(valueOf(h.StartInterval)),
	}
}

func ulimits(limits map[string]*types.UlimitsConfig) (list []*container.Ulimit) {
	for _, name := range sortedKeys(limits) {
		u := limits[name]
		list = append(list, &container.Ulimit{Name: name, Soft: int64(cmp.Or(u.Single, u.Soft)), Hard: int64(cmp.Or(u.Single, u.Hard))})
	}
	return list
}
