package spec

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/allocator/networkallocator"

	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/options"
)

// A Manager checks services. It has what the checks need to know of the manager's own
// node. Each function may be nil; cluster.Config describes them.
type Manager struct {
	NodeID string
	Node   *swarmapi.NodeDescription // for templates

	PinImage    func(context.Context, ImageRequest) (image, notice string, err error)
	CheckPorts  func([]directory.Port) error
	CheckTask   func(*Task) error
	HostNetwork func(target string) bool
}

// FormerPullOptions returns the service's previous credentials for its registry.
func FormerPullOptions(s *swarmapi.Service, from swarm.RegistryAuthSource) *swarmapi.ContainerSpec_PullOptions {
	spec := &s.Spec
	if from == swarm.RegistryAuthFromPreviousSpec {
		spec = s.PreviousSpec
	}
	if spec == nil || spec.Task.GetContainer() == nil {
		return nil
	}
	return spec.Task.GetContainer().PullOptions
}

// Service converts and checks the spec of a service. current is the service to
// change, or nil. The notices are for the user.
func (m *Manager) Service(ctx context.Context, ctl swarmapi.ControlClient, spec swarm.ServiceSpec, current *swarmapi.Service, encodedAuth string) (translated *swarmapi.ServiceSpec, notices []string, err error) {
	if err := checkRuntime(&spec); err != nil {
		return nil, nil, errdefs.InvalidParameter(err)
	}
	nets, err := ctl.ListNetworks(ctx, &swarmapi.ListNetworksRequest{})
	if err != nil {
		return nil, nil, err
	}
	spec.TaskTemplate.Networks, err = m.resolveNetworks(nets.Networks, spec.TaskTemplate.Networks)
	if err != nil {
		return nil, nil, err
	}
	if spec.Name == "" {
		spec.Name = serviceName(spec.TaskTemplate.ContainerSpec.Image)
	}
	s, err := convert.ServiceSpecToGRPC(spec)
	if err != nil {
		return nil, nil, errdefs.InvalidParameter(err)
	}
	if encodedAuth != "" {
		s.Task.GetContainer().PullOptions = &swarmapi.ContainerSpec_PullOptions{RegistryAuth: encodedAuth}
	}
	if forOthers(&s) {
		return &s, nil, nil
	}
	notice, err := m.pinImage(ctx, ctl, s.Task.GetContainer(), current, encodedAuth)
	if err != nil {
		return nil, nil, err
	}
	if notice != "" {
		notices = append(notices, notice)
	}
	err = errors.Join(
		checkOptions(&spec),
		checkServiceSpec(&s),
		checkServiceNetworks(ctx, ctl, nets.Networks, spec.TaskTemplate.Networks, current),
		m.checkNodes(ctx, ctl, &s, current),
		m.checkPublished(ctx, ctl, s.Endpoint))
	return &s, notices, inUsersWords(err, s.Annotations.Labels)
}

// checkOptions refuses what moby's conversion would leave out or replace.
func checkOptions(spec *swarm.ServiceSpec) error {
	var p problems
	_, err := options.Service.Check(spec, nil)
	p.add(err)
	if spec.EndpointSpec != nil {
		for _, port := range spec.EndpointSpec.Ports {
			if _, ok := swarmapi.PortConfig_Protocol_value[strings.ToUpper(string(port.Protocol))]; !ok && port.Protocol != "" {
				p.addf("invalid port: protocol %q of -p is not tcp, udp or sctp", port.Protocol)
			}
			if _, ok := swarmapi.PortConfig_PublishMode_value[strings.ToUpper(string(port.PublishMode))]; !ok && port.PublishMode != "" {
				p.addf("invalid port: mode %q of -p is not ingress or host", port.PublishMode)
			}
		}
	}
	if err := p.err(); err != nil {
		return errdefs.InvalidParameter(err)
	}
	return nil
}

// checkWay refuses unknown values of the label ovnd.vip.
func checkWay(labels map[string]string) error {
	value, asked := labels[directory.LabelWay]
	way, err := directory.ParseWay(value)
	if err == nil && asked && way == directory.DefaultWay {
		err = fmt.Errorf("label %s is empty: want %s or %s", directory.LabelWay, directory.Proxied, directory.Direct)
	}
	if err != nil {
		return errdefs.InvalidParameter(err)
	}
	return nil
}

// checkRuntime refuses services that are not containers, and specs that would crash
// moby's conversion.
func checkRuntime(spec *swarm.ServiceSpec) error {
	t := &spec.TaskTemplate
	switch {
	case t.NetworkAttachmentSpec != nil || t.Runtime == swarm.RuntimeNetworkAttachment:
		return fmt.Errorf("invalid task spec: spec type %q not supported", swarm.RuntimeNetworkAttachment)
	case t.PluginSpec != nil || t.Runtime == swarm.RuntimePlugin:
		return fmt.Errorf("runtime type %q is not supported: plugins need Docker nodes", swarm.RuntimePlugin)
	case t.Runtime != "" && t.Runtime != swarm.RuntimeContainer:
		return fmt.Errorf("unsupported runtime type: %q", t.Runtime)
	case t.ContainerSpec == nil:
		return errors.New("service does not use container tasks")
	case hasNull(t):
		return errors.New("a list in the service's spec contains null")
	}
	return nil
}

// hasNull reports a null element that would crash moby's translation.
func hasNull(t *swarm.TaskSpec) bool {
	c := t.ContainerSpec
	if slices.Contains(c.Secrets, nil) || slices.Contains(c.Configs, nil) || slices.Contains(c.Ulimits, nil) {
		return true
	}
	if t.Resources == nil || t.Resources.Reservations == nil {
		return false
	}
	return slices.ContainsFunc(t.Resources.Reservations.GenericResources, func(g swarm.GenericResource) bool {
		return g.NamedResourceSpec == nil && g.DiscreteResourceSpec == nil
	})
}

// forOthers reports whether the constraints of a service allow only Docker nodes. Then
// the limits of ovnd do not apply.
func forOthers(s *swarmapi.ServiceSpec) bool {
	if s.Task.Placement == nil {
		return false
	}
	return slices.ContainsFunc(s.Task.Placement.Constraints, func(c string) bool {
		return strings.ReplaceAll(c, " ", "") == "engine.labels."+LabelOvnd+"!=true"
	})
}

// hostNetworks are the names of each Docker host's own networks. A network of the swarm
// with such a name takes precedence.
var hostNetworks = []string{"host", "none", "docker_gwbridge"}

// resolveNetworks replaces names and ID prefixes of networks by IDs.
func (m *Manager) resolveNetworks(nets []*swarmapi.Network, wanted []swarm.NetworkAttachmentConfig) ([]swarm.NetworkAttachmentConfig, error) {
	out := slices.Clone(wanted)
	var p problems
	for i := range out {
		n, err := serviceNetwork(nets, out[i].Target)
		if cerrdefs.IsNotFound(err) && m.HostNetwork != nil && m.HostNetwork(out[i].Target) {
			err = swarmScopeOnly(out[i].Target)
		}
		if err != nil {
			p.add(err)
			continue
		}
		if slices.ContainsFunc(out[:i], func(o swarm.NetworkAttachmentConfig) bool { return o.Target == n.ID }) {
			p.add(invalid("network %s is named twice: leave one --network out", n.Spec.Annotations.Name))
		}
		if n.Spec.Annotations.Name == HostNetwork && len(out) > 1 {
			p.add(invalid("a service on the machine's network cannot be on others too: leave out --network host, or the others"))
		}
		out[i].Target = n.ID
	}
	return out, p.err()
}

// serviceNetwork finds a network for a service.
func serviceNetwork(nets []*swarmapi.Network, input string) (*swarmapi.Network, error) {
	n, err := PickNetwork(nets, input)
	if err != nil {
		if cerrdefs.IsNotFound(err) && slices.Contains(hostNetworks, input) {
			return nil, swarmScopeOnly(input)
		}
		return nil, err
	}
	name := n.Spec.Annotations.Name
	if n.Spec.Annotations.Labels[networkallocator.PredefinedLabel] == "true" && name != BridgeNetwork && name != HostNetwork {
		return nil, swarmScopeOnly(name)
	}
	return n, nil
}

// serviceName generates a name for a service from its image.
func serviceName(image string) string {
	_, command := imageNames(image)
	base := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return -1
	}, command[strings.LastIndexByte(command, '/')+1:])
	if base == "" {
		base = "service"
	}
	return base[:min(len(base), 40)] + "-" + strings.ToLower(rand.Text()[:8])
}
