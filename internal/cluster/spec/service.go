package spec

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/allocator/networkallocator"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

// A Host is the node of the manager that checks a service.
type Host interface {
	// PinImage gets an image without a digest, and returns the image that the service will use: one with a digest runs as
	// a container, any other is a program of the nodes. notice is for the user. An error fails the request. The exception
	// is ErrNoImage in a swarm with Docker nodes, because these may have the image.
	PinImage(context.Context, ImageRequest) (image, notice string, err error)
	// CheckTask returns all reasons why this node cannot run a task of a service that only this node can run. The task has
	// no ID, networks, ports and files.
	CheckTask(*model.Task) error
	// CheckPorts returns why this node cannot publish a service's ports.
	CheckPorts([]directory.Port) error
	// IsHostNetwork reports whether a name or ID is that of a network of this machine alone, such as one of driver bridge.
	IsHostNetwork(target string) bool
	// InvitationNames returns the names of the swarm's invitations.
	InvitationNames() []string
}

// A Manager checks services.
type Manager struct {
	Host
	NodeID string
	Node   *swarmapi.NodeDescription // for templates
	// Volumes may be nil: then volumes are not checked.
	Volumes model.VolumeFinder
	// ForTests says that the swarm is that of "ovnd test".
	ForTests bool
}

// A Request asks for a new service or for a change of one.
type Request struct {
	Spec    swarm.ServiceSpec // with networks by name or ID
	Current *swarmapi.Service // the service to change; nil for a new one
	// Rollback means that Current returns to its previous spec, whatever Spec says.
	Rollback bool
	// FromFile means that Spec is all that a stack file says, and not Current with some changes.
	FromFile bool
	// EncodedRegistryAuth is as in Docker's API. If it is empty, a service keeps the
	// credentials of the spec that AuthFrom names.
	EncodedRegistryAuth string
	AuthFrom            swarm.RegistryAuthSource
}

// Service converts and checks a request. The error lists all problems, and the warnings
// are for the user.
func (m *Manager) Service(ctx context.Context, sw *Swarm, req Request) (s *swarmapi.ServiceSpec, warnings []string, err error) {
	sent := req.Spec.Labels
	if !req.Rollback {
		req.Spec.Labels, warnings = keepProtections(sent, req.Current)
	}
	if s, err = m.convert(sw, req); err != nil {
		return nil, nil, err
	}
	if !req.Rollback {
		err = m.checkSlips(sw, s, sent, req.Current)
	}
	if err != nil {
		for _, kept := range warnings { // the cause may be a label that the file does not have
			err = fmt.Errorf("%w\n%s", err, kept)
		}
		return nil, nil, inUsersWords(err, s.Annotations.Labels)
	}
	if !forOthers(s) {
		notice, err := m.pinImage(ctx, sw, &s.Task, req.Current, req.EncodedRegistryAuth)
		if err != nil {
			return nil, nil, err
		}
		if notice != "" {
			warnings = append(warnings, notice)
		}
		more, err := m.check(sw, s, req)
		if err != nil {
			return nil, nil, inUsersWords(err, s.Annotations.Labels)
		}
		aboutVolumes, err := m.checkVolumes(ctx, sw, s, req)
		if err != nil {
			return nil, nil, err
		}
		warnings = slices.Concat(warnings, more, aboutVolumes)
	}
	if err := chooseDynamicPorts(sw, s.Endpoint, req.Current); err != nil {
		return nil, nil, err
	}
	if c := s.Task.GetContainer(); req.Current != nil && c.PullOptions == nil {
		c.PullOptions = formerPullOptions(req.Current, req.AuthFrom)
	}
	next := s
	if req.Rollback && req.Current.PreviousSpec != nil {
		next = req.Current.PreviousSpec
	}
	if err := checkHeaderRemoval(sw, next, req.Current); err != nil {
		return nil, nil, err
	}
	warnings = slices.Concat(warnings, warnFallbackPorts(sw, next, req.Current), warn(sw, s, req.Current), warnSidecar(s), m.warnLabels(sw, s, req))
	return s, warnings, nil
}

// convert returns SwarmKit's form of the request, with a name and the IDs of its networks.
func (m *Manager) convert(sw *Swarm, req Request) (*swarmapi.ServiceSpec, error) {
	spec := req.Spec
	if err := checkRuntime(&spec); err != nil {
		return nil, errdefs.InvalidParameter(err)
	}
	nets, err := sw.Networks()
	if err != nil {
		return nil, err
	}
	if spec.TaskTemplate.Networks, err = m.resolveNetworks(nets, spec.TaskTemplate.Networks); err != nil {
		return nil, err
	}
	if spec.Name == "" {
		spec.Name = serviceName(spec.TaskTemplate.ContainerSpec.Image)
	}
	s, err := convert.ServiceSpecToGRPC(spec)
	if err != nil {
		return nil, errdefs.InvalidParameter(err)
	}
	if req.EncodedRegistryAuth != "" {
		s.Task.GetContainer().PullOptions = &swarmapi.ContainerSpec_PullOptions{RegistryAuth: req.EncodedRegistryAuth}
	}
	constrain(&s, req.Current)
	var p problems
	p.add(checkLabelValues(&s, req.Current))
	p.add(checkRules(&s, nets))
	p.add(checkEgress(&s, nets))
	p.add(checkHostIPs(&s))
	p.add(checkSidecar(&s))
	p.add(checkSlots(&s))
	return &s, p.err()
}

// check returns all reasons why this swarm cannot run s, and warnings about the nodes that cannot open its ports.
func (m *Manager) check(sw *Swarm, s *swarmapi.ServiceSpec, req Request) (warnings []string, err error) {
	unsupported := checkTaskSpec(&s.Task)
	var p problems
	p.add(errdefs.InvalidParameter(errors.Join(checkOptions(&req.Spec), unsupported, checkServiceSpec(s))))
	p.add(checkEncrypted(sw, s, req.Current))
	if unsupported == nil {
		p.add(m.checkNodes(sw, s, req.Current))
	}
	warnings, short, err := checkPortLimits(sw, s, req.Current)
	p.add(err)
	if err == nil && !short[m.NodeID] {
		p.add(m.checkPublished(sw, s.Endpoint))
	}
	return warnings, p.err()
}

// warn returns the warnings for a new service, or for the parts of current that change.
// If the swarm cannot be read, a warning is left out: it would not stop the request.
func warn(sw *Swarm, s *swarmapi.ServiceSpec, current *swarmapi.Service) (warnings []string) {
	if current == nil {
		warnings = append(warnings, warnMixed(sw, s)...)
	} else {
		warnings = append(warnings, warnOtherVolumes(&current.Spec, s)...)
	}
	if current == nil || !reflect.DeepEqual(current.Spec.Task, s.Task) {
		warnings = append(warnings, warnLimits(sw, s)...)
	}
	return warnings
}

// formerPullOptions returns the service's previous credentials for its registry.
func formerPullOptions(s *swarmapi.Service, from swarm.RegistryAuthSource) *swarmapi.ContainerSpec_PullOptions {
	spec := &s.Spec
	if from == swarm.RegistryAuthFromPreviousSpec {
		spec = s.PreviousSpec
	}
	if spec == nil || spec.Task.GetContainer() == nil {
		return nil
	}
	return spec.Task.GetContainer().PullOptions
}

// checkOptions refuses what moby's conversion would leave out or replace.
func checkOptions(spec *swarm.ServiceSpec) error {
	var p problems
	_, err := dockerfields.Service.Check(spec, nil)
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
	return p.err()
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
		if cerrdefs.IsNotFound(err) && m.IsHostNetwork(out[i].Target) {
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
		letter := r >= 'a' && r <= 'z'
		digit := r >= '0' && r <= '9'
		if letter || digit {
			return r
		}
		return -1
	}, command[strings.LastIndexByte(command, '/')+1:])
	if base == "" {
		base = "service"
	}
	return base[:min(len(base), 40)] + "-" + strings.ToLower(rand.Text()[:8])
}
