package spec

import (
	"fmt"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/internal/inspect"
	"github.com/ovnd/ovnd/internal/model"
)

func checkDrainDelay(s *swarmapi.ServiceSpec) error {
	_, err := model.DrainDelayOf(s.Annotations.Labels)
	return err
}

func drainDelayOf(s *swarmapi.ServiceSpec) time.Duration {
	delay, _ := model.DrainDelayOf(s.Annotations.Labels) // checkDrainDelay reports the error
	return delay
}

func isJob(s *swarmapi.ServiceSpec) bool {
	return s.GetReplicatedJob() != nil || s.GetGlobalJob() != nil
}

// warnDrainDelay advises the label ovnd.drain-delay, or says where it has no effect. current is nil for a new service.
// Only an update that stops tasks repeats the advice. So it also reaches services that are older than the label, and the
// docker CLI's `stack deploy`, which prints only the warnings of updates.
func warnDrainDelay(sw *Swarm, s, current *swarmapi.ServiceSpec) []string {
	if proxy := proxyToAdviseFor(sw, s); proxy != nil && (current == nil || proxyToAdviseFor(sw, current) == nil || inspect.ReplacesTasks(s, current)) {
		return []string{proxy.advice(s)}
	}
	const label = "label " + model.LabelDrainDelay
	switch {
	case drainDelayOf(s) == 0, current != nil && drainDelayOf(current) > 0:
		return nil
	case isJob(s):
		return []string{label + " has no effect on jobs"}
	}
	texts := sw.warnDockerNodes("stop without the wait of " + label)
	if managers := sw.nodesWhere(func(n *swarmapi.Node) bool { return isDocker(n) && n.Role == swarmapi.NodeRoleManager }); len(managers) > 0 {
		texts = append(texts, fmt.Sprintf("%s cannot pass changes of %s on to running tasks, and a reverse proxy that reads the API there keeps using the tasks of a node that is stopping: demote the managers that run Docker",
			someNodes(managers), label))
	}
	if c := s.Task.GetContainer(); c != nil && IsSidecar(c.Image) {
		texts = append(texts, fmt.Sprintf("%s has no effect on sidecars that are guests: start such sidecars with \"ovnd up --stop-delay %v\"", label, drainDelayOf(s)))
	}
	return texts
}

// A reverseProxy finds services by their labels, and polls the API for the addresses of their tasks.
type reverseProxy struct {
	name string
	// delay covers its default interval between two polls, and the time until it has applied the result.
	delay time.Duration
	// usesTasks reports whether a service's labels make it connect to the tasks.
	usesTasks func(labels map[string]string) bool
}

var reverseProxies = []reverseProxy{
	{"Traefik", 20 * time.Second, model.TraefikUsesTasks},
	{"caddy-docker-proxy", 35 * time.Second, model.CaddyUsesTasks},
}

// proxyToAdviseFor returns the proxy that would reach a service by its tasks' addresses. It returns nil if there is
// none, or if the service has the label ovnd.drain-delay with any value.
func proxyToAdviseFor(sw *Swarm, s *swarmapi.ServiceSpec) *reverseProxy {
	if _, decided := s.Annotations.Labels[model.LabelDrainDelay]; decided || isJob(s) || forOthers(s) {
		return nil
	}
	i := slices.IndexFunc(reverseProxies, func(p reverseProxy) bool { return p.usesTasks(s.Annotations.Labels) })
	if i < 0 || !hasTaskAddrs(sw, s) {
		return nil
	}
	return &reverseProxies[i]
}

func (p *reverseProxy) advice(s *swarmapi.ServiceSpec) string {
	text := fmt.Sprintf("%s loses requests when a task of service %s stops: add the service label %s=%v", p.name, s.Annotations.Name, model.LabelDrainDelay, p.delay)
	startsFirst := s.Update != nil && s.Update.Order == swarmapi.UpdateConfig_START_FIRST
	if r := s.GetReplicated(); r != nil && r.Replicas == 1 && !startsFirst && !hasStableSlots(s) {
		text += ", and for one replica the update order start-first"
	}
	return text
}

// hasTaskAddrs reports whether the API lists addresses for a service's tasks. It has none on the host's network.
func hasTaskAddrs(sw *Swarm, s *swarmapi.ServiceSpec) bool {
	networks, _ := sw.Networks() // without them there is no advice
	onIngress := s.Endpoint != nil && slices.ContainsFunc(s.Endpoint.Ports, func(p *swarmapi.PortConfig) bool { return p.PublishMode == swarmapi.PublishModeIngress })
	return onIngress || slices.ContainsFunc(networks, func(n *swarmapi.Network) bool {
		name := n.Spec.Annotations.Name
		return name != HostNetwork && name != BridgeNetwork && onNetwork(s, n.ID)
	})
}
