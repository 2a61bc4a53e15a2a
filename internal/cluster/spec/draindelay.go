package spec

import (
	"fmt"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
)

func drainDelayOf(s *swarmapi.ServiceSpec) time.Duration {
	return label.DrainDelay.Of(s.Annotations.Labels)
}

func isJob(s *swarmapi.ServiceSpec) bool {
	return s.GetReplicatedJob() != nil || s.GetGlobalJob() != nil
}

// warnDrainDelay says where the label ovnd.drain-delay has no effect. current is nil for a new service.
func warnDrainDelay(sw *Swarm, s, current *swarmapi.ServiceSpec) []string {
	name := "label " + label.DrainDelay.Key
	switch {
	case drainDelayOf(s) == 0, current != nil && drainDelayOf(current) > 0:
		return nil
	case isJob(s):
		return []string{name + " has no effect on jobs"}
	}
	texts := sw.warnDockerNodes("stop without the wait of " + name)
	if managers := sw.nodesWhere(func(n *swarmapi.Node) bool { return isDocker(n) && n.Role == swarmapi.NodeRoleManager }); len(managers) > 0 {
		texts = append(texts, fmt.Sprintf("%s cannot pass changes of %s on to running tasks, and a reverse proxy that reads the API there keeps using the tasks of a node that is stopping: demote the managers that run Docker",
			someNodes(managers), name))
	}
	if c := s.Task.GetContainer(); c != nil && IsSidecar(c.Image) {
		texts = append(texts, fmt.Sprintf("%s has no effect on sidecars that are guests: start such sidecars with \"ovnd up --stop-delay %v\"", name, drainDelayOf(s)))
	}
	return texts
}
