package spec

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// placedControl has a running task of each service on the node n1.
type placedControl struct{ fakeControl }

func (*placedControl) ListTasks(context.Context, *swarmapi.ListTasksRequest, ...grpc.CallOption) (*swarmapi.ListTasksResponse, error) {
	return &swarmapi.ListTasksResponse{Tasks: []*swarmapi.Task{
		{NodeID: "n1", DesiredState: swarmapi.TaskStateRunning}, {NodeID: "n2", DesiredState: swarmapi.TaskStateShutdown},
	}}, nil
}

// serviceOf reads a service from words such as "shop 80 53/udp 100-199 host x0 on-n1".
func serviceOf(text string) swarm.ServiceSpec {
	words := strings.Fields(text)
	s := publishing()
	s.Name = words[0]
	for _, word := range words[1:] {
		if r, err := network.ParsePortRange(word); err == nil {
			for p := range r.All() {
				s.EndpointSpec.Ports = append(s.EndpointSpec.Ports, swarm.PortConfig{TargetPort: 80, PublishedPort: uint32(p.Num()), Protocol: p.Proto()})
			}
		} else if node, ok := strings.CutPrefix(word, "on-"); ok {
			s.TaskTemplate.Placement = &swarm.Placement{Constraints: []string{"node.hostname==" + node}}
		} else if word == "host" {
			s.EndpointSpec.Ports[len(s.EndpointSpec.Ports)-1].PublishMode = swarm.PortConfigPublishModeHost
		} else {
			s.Mode.Replicated = &swarm.ReplicatedService{Replicas: new(uint64(word[1] - '0'))}
		}
	}
	return s
}

func storedService(t *testing.T, text string) *swarmapi.Service {
	t.Helper()
	s, err := convert.ServiceSpecToGRPC(serviceOf(text))
	if err != nil {
		t.Fatal(err)
	}
	return &swarmapi.Service{ID: s.Annotations.Name, Spec: s}
}

// swarmOf returns a swarm with a node for each lowest port, and services that are separated by commas.
func swarmOf(t *testing.T, starts, services string, own directory.FallbackMachine) *Swarm {
	t.Helper()
	ctl := new(placedControl)
	for i, start := range strings.Fields(starts) {
		ctl.nodes = append(ctl.nodes, testNode(fmt.Sprint("n", i+1), start))
	}
	for text := range strings.SplitSeq(services, ",") {
		ctl.services = append(ctl.services, storedService(t, text))
	}
	if own.IsForeign == nil {
		own.IsForeign = func(directory.FallbackPort) bool { return false }
	}
	sw := NewSwarm(t.Context(), ctl)
	sw.OwnPorts = func() (string, directory.FallbackMachine) { return "n1", own }
	return sw
}

func tcpPort(number uint16) directory.FallbackPort {
	return directory.FallbackPort{Number: number, Protocol: directory.TCP}
}

// A request says which fallback ports it moves.
func TestMovedFallbackPorts(t *testing.T) {
	const moves, back = "Service shop moves from port 8080 to port 18080 on node n1:", "Service shop moves back from port 18080 to port 8080 on node n1:"
	container := func(at uint16) directory.PortClaim {
		return directory.PortClaim{Owner: directory.PortOwner{Name: "c", IsContainer: true}, Port: tcpPort(80), At: at}
	}
	for name, tt := range map[string]struct {
		starts, services string
		request          string
		isRollback       bool
		own              directory.FallbackMachine
		want             []string // the beginnings of the warnings
	}{
		"create":            {services: "shop 80", request: "admin 8080", want: []string{moves + " that is the next fallback for its port 80/tcp. To undo that, stop publishing port 8080"}},
		"add":               {services: "shop 80,admin 9000", request: "admin 9000 8080", want: []string{moves}},
		"remove":            {services: "shop 80,admin 8080", request: "admin", want: []string{back}},
		"rollback":          {services: "shop 80,admin 9000", request: "admin 8080", isRollback: true, want: []string{moves}},
		"unchanged":         {services: "shop 80,admin 8080", request: "admin 8080"},
		"one more":          {services: "shop 80,admin 8080", request: "admin 8080 9000"},
		"more replicas":     {services: "shop 80,admin 8080", request: "admin 8080 x3"},
		"no replicas":       {services: "shop 80", request: "admin 8080 x0"},
		"first replica":     {services: "shop 80,admin 8080 x0", request: "admin 8080", want: []string{moves}},
		"last replica":      {services: "shop 80,admin 8080", request: "admin 8080 x0", want: []string{back}},
		"idle owner":        {services: "shop 80 x0", request: "admin 8080"},
		"other protocol":    {services: "shop 80", request: "admin 8080/udp"},
		"UDP":               {services: "shop 80/udp", request: "admin 8080/udp", want: []string{moves + " that is the next fallback for its port 80/udp"}},
		"unused fallback":   {services: "shop 80", request: "admin 18080"},
		"own":               {services: "shop 80", request: "shop 80 8080", want: []string{"Port 80/tcp answers at port 18080: node n1"}},
		"chain":             {services: "shop 80,a 8080", request: "b 18080", want: []string{"Service shop moves from port 18080 to port 28080"}},
		"none left":         {services: "shop 80,a 8080 18080", request: "b 28080", want: []string{"Service shop loses port 28080 on node n1, and is no longer reachable there"}},
		"one again":         {services: "shop 80,a 8080 18080 28080", request: "a 8080 28080", want: []string{"Service shop is reachable again on node n1, at port 18080"}},
		"none at first":     {services: "a 8080 18080 28080", request: "shop 80", want: []string{"Port 80/tcp has no free fallback port"}},
		"root":              {starts: "0", services: "shop 80", request: "admin 8080"},
		"some nodes":        {starts: "1024 80 1024", services: "shop 80", request: "admin 8080", want: []string{"Service shop moves from port 8080 to port 18080 on nodes n1, n3:"}},
		"range":             {services: "shop 1-1000", request: "admin 8100-8199", want: []string{"Service shop moves from ports 8100-8199 to ports 18100-18199 on node n1: that is the next fallback for its ports 100-199/tcp"}},
		"own range":         {services: "a 8003", request: "shop 1-1000", want: []string{"Ports 1-2/tcp answer at ports 8001-8002", "Port 3/tcp answers at port 18003", "Ports 4-1000/tcp"}},
		"same fallback":     {starts: "20000", services: "shop 80", request: "admin 10080", want: []string{"Port 10080/tcp answers at port 38080"}},
		"taker on a host":   {starts: "1024 1024", services: "shop 80", request: "admin 8080 host on-n1", want: []string{moves}},
		"owner on a host":   {starts: "1024 1024", services: "shop 80 host", request: "admin 8080", want: []string{moves}},
		"on other hosts":    {starts: "1024 1024", services: "shop 80 host", request: "admin 8080 host on-n2"},
		"on a further host": {starts: "1024 1024", services: "shop 80,a 8080 host", request: "b 8080 host on-n2", want: []string{"Service shop moves from port 8080 to port 18080 on node n2:"}},
		"on any host":       {starts: "1024 1024", services: "shop 80", request: "admin 8080 host", want: []string{"Service shop moves from port 8080 to port 18080 on nodes n1, n2:", "A port in host mode opens only"}},
		"of a container": {
			services: "a", request: "admin 8080", own: directory.FallbackMachine{Claims: []directory.PortClaim{container(8080), container(18080)}},
			want: []string{"Container c moves from port 8080 to port 28080 on node n1:"},
		},
		"beside a container": {services: "a", request: "shop 80", own: directory.FallbackMachine{Claims: []directory.PortClaim{container(8080)}}, want: []string{"Port 80/tcp answers at port 18080"}},
		"after a container": {
			services: "shop 80", request: "admin 18080", own: directory.FallbackMachine{OfContainers: map[directory.FallbackPort]bool{tcpPort(8080): true}},
			want: []string{"Service shop moves from port 18080 to port 28080"},
		},
		"another program": {
			services: "shop 80", request: "admin 8080", own: directory.FallbackMachine{IsForeign: func(p directory.FallbackPort) bool { return p.Number == 18080 }},
			want: []string{"Service shop moves from port 8080 to port 28080"},
		},
	} {
		if tt.starts == "" {
			tt.starts = "1024"
		}
		sw, req := swarmOf(t, tt.starts, tt.services, tt.own), Request{Spec: serviceOf(tt.request), Rollback: tt.isRollback}
		services, _ := sw.Services()
		if last := services[len(services)-1]; last.ID == req.Spec.Name {
			req.Current = last
		}
		if tt.isRollback { // clients send the present spec
			req.Current.PreviousSpec, req.Spec = &storedService(t, tt.request).Spec, serviceOf(tt.services[strings.LastIndex(tt.services, ",")+1:])
		}
		_, got, err := fakeHost{}.manager().Service(t.Context(), sw, req)
		ok := err == nil && len(got) == len(tt.want)
		for i := 0; ok && i < len(got); i++ {
			ok = strings.HasPrefix(got[i], tt.want[i])
		}
		if !ok {
			t.Errorf("%s: %q, %v, want %q", name, got, err, tt.want)
		}
	}
}

func TestMovedFallbackPortsAreLimited(t *testing.T) {
	request := "admin"
	for port := 8002; port <= 9000; port += 2 {
		request += fmt.Sprint(" ", port)
	}
	_, got, err := fakeHost{}.manager().Service(t.Context(), swarmOf(t, "1024", "shop 1-1000", directory.FallbackMachine{}), Request{Spec: serviceOf(request)})
	if err != nil || len(got) != directory.MaxFallbackWarnings+1 || !strings.HasPrefix(got[len(got)-1], "Not listed: 490 more") {
		t.Errorf("%q, %v", got, err)
	}
}

// A service shows the ports at which nodes answer.
func TestShownFallbackPorts(t *testing.T) {
	open := directory.FallbackMachine{Claims: []directory.PortClaim{{Owner: directory.PortOwner{Name: "shop"}, Port: tcpPort(80), At: 28080}}}
	for _, tt := range []struct {
		starts, services string
		second           swarmapi.NodeStatus_State
		own              directory.FallbackMachine
		want             string
	}{
		{starts: "1024", services: "shop 80", want: "[8080]"},
		{starts: "0", services: "shop 80", want: "[80]"},
		{starts: "1024 0", services: "shop 80", second: swarmapi.NodeStatus_READY, want: "[80 8080]"},
		{starts: "1024 docker", services: "shop 80", second: swarmapi.NodeStatus_READY, want: "[80 8080]"},
		{starts: "1024 0", services: "shop 80", second: swarmapi.NodeStatus_UNKNOWN, want: "[80 8080]"}, // after an election
		{starts: "1024 0", services: "shop 80", second: swarmapi.NodeStatus_DOWN, want: "[8080]"},
		{starts: "1024", services: "shop 80,a 8080", want: "[18080]"},
		{starts: "1024", services: "shop 80,a 8080 x0", want: "[8080]"},
		{starts: "1024", services: "shop 80,a 8080 18080 28080", want: "[80]"},
		{starts: "1024 1024", services: "shop 80,a 8080 host", second: swarmapi.NodeStatus_READY, want: "[8080 18080]"},
		{starts: "1024", services: "shop 80", own: open, want: "[28080]"},
	} {
		sw := swarmOf(t, tt.starts, tt.services, tt.own)
		if nodes, _ := sw.Nodes(); len(nodes) > 1 {
			nodes[1].Status.State = tt.second
		}
		shown := []swarm.Service{{Spec: serviceOf("shop 80"), Endpoint: swarm.Endpoint{Ports: serviceOf("shop 80").EndpointSpec.Ports}}}
		err := sw.ShowStandIns(shown)
		var got []uint32
		for _, p := range shown[0].Endpoint.Ports {
			got = append(got, p.PublishedPort)
		}
		if err != nil || fmt.Sprint(got) != tt.want {
			t.Errorf("nodes %s, services %s: %v, %v, want %s", tt.starts, tt.services, got, err, tt.want)
		}
	}
}
