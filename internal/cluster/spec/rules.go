package spec

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

const (
	// LabelRules is "true" on nodes that enforce the rules of services.
	LabelRules = "ovnd.rules"
	// LabelRulesVersion is "2" on all of ovnd's nodes. Only 0.12 reads it.
	LabelRulesVersion = "ovnd.rules-version"
	// rulesConstraint keeps a service with rules away from other nodes. A task whose node fulfils a new
	// constraint is not restarted.
	rulesConstraint = "engine.labels." + LabelRules + "==true"
	// egressConstraint does the same for a list of allowed hosts. Nodes that apply them have the engine label
	// [label.Egress].
	egressConstraint = "engine.labels." + policy.EngineLabelEgress + "==true"
	// anyPublicConstraint does the same for a list with the entry *.
	anyPublicConstraint = "engine.labels." + policy.EngineLabelAnyPublic + "==true"
	// sidecarImage is that of services whose program runs beside a node.
	sidecarImage = "ovnd/sidecar"
)

// IsSidecar reports whether image is that of a service that was created with --sidecar.
func IsSidecar(image string) bool {
	_, command := imageNames(image)
	return command == sidecarImage
}

// EnforcesRules reports whether a node has [LabelRules].
func EnforcesRules(n *swarmapi.Node) bool {
	return inspect.EngineLabel(n, LabelRules) == "true"
}

// NetworksOf returns the IDs of a service's networks, without ingress. During an update tasks are still on
// those of its previous spec.
func NetworksOf(s *swarmapi.Service) (ids []string) {
	for _, spec := range []*swarmapi.ServiceSpec{&s.Spec, s.PreviousSpec} {
		if spec == nil {
			continue
		}
		for _, n := range slices.Concat(spec.Task.Networks, spec.Networks) {
			ids = append(ids, n.Target)
		}
	}
	return ids
}

// OwnerOfTask returns a task or an attachment as the owner of its addresses; nil if t is nil or has ended.
func OwnerOfTask(t *swarmapi.Task) *policy.Owner {
	if t == nil || t.Status.State > swarmapi.TaskStateRunning {
		return nil
	}
	o := &policy.Owner{Kind: policy.KindContainer, Machine: t.NodeID, Addrs: addrsOf(t.Networks)}
	if c := t.Spec.GetContainer(); c != nil {
		o.Kind, o.ServiceID = policy.KindTask, t.ServiceID
		o.Service = &policy.Service{Name: t.ServiceAnnotations.Name, Stack: t.ServiceAnnotations.Labels[policy.LabelStack]}
		if IsSidecar(c.Image) {
			o.LendsTo = t.NodeID
		}
	}
	if a := t.Spec.GetAttachment(); a != nil && strings.HasSuffix(a.ContainerID, policy.ProxySuffix) {
		o.Kind = policy.KindProxy
	}
	return o
}

// OwnerOfNode returns a node as the owner of the addresses of its load balancers; nil if n is nil.
func OwnerOfNode(n *swarmapi.Node) *policy.Owner {
	if n == nil {
		return nil
	}
	o := &policy.Owner{Kind: policy.KindOpenBalancer, Machine: n.ID, Addrs: addrsOf(n.Attachments)}
	if EnforcesRules(n) {
		o.Kind = policy.KindBalancer
	}
	return o
}

func addrsOf(attachments []*swarmapi.NetworkAttachment) map[string]netip.Addr {
	addrs := make(map[string]netip.Addr, len(attachments))
	for _, na := range attachments {
		if na == nil || na.Network == nil || len(na.Addresses) == 0 {
			continue
		}
		if p, err := netip.ParsePrefix(na.Addresses[0]); err == nil {
			addrs[na.Network.ID] = p.Addr()
		}
	}
	return addrs
}

func hasRules(s *swarmapi.ServiceSpec) bool { return len(policy.Enforced(s.Annotations.Labels)) > 0 }

// checkRules refuses rules that are invalid, or would have no effect.
func checkRules(s *swarmapi.ServiceSpec, networks []*swarmapi.Network) error {
	var p problems
	p.add(errdefs.InvalidParameter(policy.CheckKeys(s.Annotations.Labels)))
	_, err := policy.ParseRules(s.Annotations.Labels)
	p.add(errdefs.InvalidParameter(err))
	for _, key := range slices.Sorted(maps.Keys(policy.Labels(s.Task.GetContainer().Labels))) {
		p.add(invalid("label %q is on the containers, where it protects nothing: set it on the service, with --label or under deploy.labels", key))
	}
	if !hasRules(s) {
		return p.err()
	}
	if forOthers(s) {
		p.add(invalid("Docker's nodes cannot enforce the labels %s*: remove them, or the constraint engine.labels.%s!=true", label.Allow, LabelOvnd))
	}
	if isOnHost(s, networks) {
		p.add(invalid("the labels %s* protect only overlay networks, and the service uses the host's network: remove the labels or --network host", label.Allow))
	}
	return p.err()
}

// checkLabelValues refuses invalid values of ovnd's labels. A value that a service has already passes, so the service
// can still be scaled and updated. current is nil for a new service.
func checkLabelValues(s *swarmapi.ServiceSpec, current *swarmapi.Service) error {
	before := &cmp.Or(current, new(swarmapi.Service)).Spec
	var p problems
	p.add(errdefs.InvalidParameter(label.CheckValues(label.OnService, s.Annotations.Labels, before.Annotations.Labels)))
	p.add(errdefs.InvalidParameter(label.CheckValues(label.OnTask, taskLabels(s), taskLabels(before))))
	return p.err()
}

// taskLabels returns the labels of a service's containers, or nil for an empty spec.
func taskLabels(s *swarmapi.ServiceSpec) map[string]string {
	return cmp.Or(s.Task.GetContainer(), new(swarmapi.ContainerSpec)).Labels
}

// checkSlips refuses labels that ovnd does not know, and rules that may be meant to close a published port but do not.
// A slip that a service has already passes, so the service can still be scaled and updated. But a deploy's file must
// have none. sent are the labels of the request, and s also has those that a deploy keeps.
func (m *Manager) checkSlips(sw *Swarm, s *swarmapi.ServiceSpec, sent map[string]string, current *swarmapi.Service) error {
	if isDeploy(sent) {
		file := *s
		file.Annotations.Labels = sent
		if err := m.checkNewSlips(sw, &file, new(swarmapi.ServiceSpec)); err != nil {
			return err
		}
	}
	return m.checkNewSlips(sw, s, &cmp.Or(current, new(swarmapi.Service)).Spec)
}

func (m *Manager) checkNewSlips(sw *Swarm, s, before *swarmapi.ServiceSpec) error {
	var p problems
	p.add(errdefs.InvalidParameter(label.CheckKeys(label.OnService, withoutRules(s.Annotations.Labels), before.Annotations.Labels)))
	p.add(errdefs.InvalidParameter(label.CheckKeys(label.OnTask, taskLabels(s), taskLabels(before))))
	if !m.ForTests { // only the tests reach their published ports
		p.add(checkPublishedRules(sw, s, before))
	}
	return p.err()
}

// withoutRules returns the labels that are neither rules nor allowlists. Those may have any spelling that package policy reads.
func withoutRules(labels map[string]string) map[string]string {
	labels = maps.Clone(labels)
	maps.DeleteFunc(labels, func(key, _ string) bool { return policy.Subject(key) != "" })
	return labels
}

func isOnHost(s *swarmapi.ServiceSpec, networks []*swarmapi.Network) bool {
	return slices.ContainsFunc(networks, func(n *swarmapi.Network) bool { return n.Spec.Annotations.Name == HostNetwork && onNetwork(s, n.ID) })
}
