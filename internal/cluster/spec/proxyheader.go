package spec

import (
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/label"
)

// A server that expects a PROXY header believes whoever writes it. So a service may lose its header only together with
// a change that can alter the server's setting. access/proxyheader.go says how old tasks keep theirs meanwhile.

// needsFirewall reports whether the nodes of a service's tasks have to refuse some connections. Docker would let a
// client write its own PROXY header.
func needsFirewall(s *swarmapi.ServiceSpec) bool {
	return hasRules(s) || inspect.TakesHeader(s) && !forOthers(s)
}

// checkHeaderRemoval refuses the next spec of a service if it takes the PROXY header from a server that expects one.
// current is nil for a new service.
func checkHeaderRemoval(sw *Swarm, next *swarmapi.ServiceSpec, current *swarmapi.Service) error {
	if current == nil || inspect.TakesHeader(next) {
		return nil
	}
	servers, err := headerServers(sw, current)
	if err != nil {
		return err
	}
	const refusal = "the servers of service %s expect a PROXY header, so without the label %s=proxy-protocol any client could claim any address: "
	switch name := next.Annotations.Name; {
	case runsSidecars(next): // no update replaces their applications
		if len(servers) > 0 && len(targetPorts(next, swarmapi.ProtocolTCP)) > 0 {
			return invalid(refusal+"remove the published TCP ports together with the label, change the applications' setting, and publish the ports again",
				name, label.ClientAddress.Key)
		}
	case slices.ContainsFunc(servers, func(t swarmapi.TaskSpec) bool { return sameServer(t, next.Task) }):
		return invalid(refusal+`keep the label, or change the servers' setting in the same update. If that setting is in a file, edit the file and run "ovnd service update --force --label-rm %[2]s %[1]s"`,
			name, label.ClientAddress.Key)
	}
	return nil
}

// headerServers returns the specs of a service's servers that expect the header: the current one, and those of the tasks
// that an update has yet to replace.
func headerServers(sw *Swarm, s *swarmapi.Service) (servers []swarmapi.TaskSpec, err error) {
	if inspect.TakesHeader(&s.Spec) && len(targetPorts(&s.Spec, swarmapi.ProtocolTCP)) > 0 {
		servers = append(servers, s.Spec.Task)
	}
	if sw.tasksOf == nil || runsSidecars(&s.Spec) { // sidecars follow the label at once
		return servers, nil
	}
	tasks, err := sw.tasksOf(s.ID)
	for _, t := range tasks {
		if spec := lastSpecOf(t, s); t.Status.State <= swarmapi.TaskStateRunning && inspect.TakesHeader(spec) && len(targetPorts(spec, swarmapi.ProtocolTCP)) > 0 {
			servers = append(servers, t.Spec)
		}
	}
	return servers, err
}

// lastSpecOf returns the newest spec of a service that a task has followed. The task itself has only the labels of its
// creation.
func lastSpecOf(t *swarmapi.Task, s *swarmapi.Service) *swarmapi.ServiceSpec {
	own := &swarmapi.ServiceSpec{Annotations: t.ServiceAnnotations, Task: t.Spec}
	if t.Endpoint != nil {
		own.Endpoint = t.Endpoint.Spec
	}
	for _, spec := range []*swarmapi.ServiceSpec{&s.Spec, s.PreviousSpec} {
		if spec != nil && !inspect.ReplacesTasks(spec, own) {
			return spec
		}
	}
	return own
}

// sameServer reports whether two tasks run the same program with the same settings. Other ports, networks or resources
// replace a task, but leave its server as it is. --force counts as a change, because a file may have the setting.
func sameServer(a, b swarmapi.TaskSpec) bool {
	server := func(t swarmapi.TaskSpec) *swarmapi.ServiceSpec {
		return &swarmapi.ServiceSpec{Task: swarmapi.TaskSpec{Runtime: t.Runtime, ForceUpdate: t.ForceUpdate}}
	}
	return !inspect.ReplacesTasks(server(a), server(b))
}

func runsSidecars(s *swarmapi.ServiceSpec) bool {
	c := s.Task.GetContainer()
	return c != nil && IsSidecar(c.Image)
}
