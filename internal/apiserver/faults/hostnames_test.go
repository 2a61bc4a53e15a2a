package faults

import (
	"fmt"
	"testing"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/policy"
)

// addService adds a service with two slots, on the nodes n1 and n2. Each has an ended task with the host name "earlier".
func (s *faultView) addService(stack, name, hostname string) {
	service := swarm.Service{ID: stack + "_" + name}
	service.Spec.Name, service.Spec.Labels = service.ID, map[string]string{policy.LabelStack: stack}
	service.Spec.TaskTemplate.ContainerSpec = &swarm.ContainerSpec{Hostname: hostname}
	s.services = append(s.services, service)
	for slot := 1; slot <= 2; slot++ {
		for age, hostname := range []string{hostname, "earlier"} {
			s.tasks = append(s.tasks, swarm.Task{
				ID: fmt.Sprintf("%025d", len(s.tasks)), ServiceID: service.ID, Slot: slot, NodeID: fmt.Sprint("n", slot),
				CreatedAt: time.Unix(int64(-age), 0), Spec: swarm.TaskSpec{ContainerSpec: &swarm.ContainerSpec{Hostname: hostname}},
			})
		}
	}
}

func TestHostnamesAsEnds(t *testing.T) {
	view := &faultView{nodes: []swarm.Node{{ID: "n2", Description: swarm.NodeDescription{Hostname: "Rack2"}}}}
	view.addService("shop", "etcd", "etcd-{{.Task.Slot}}")
	view.addService("shop", "agent", `{{join "-" "on" .Node.Hostname}}`)
	view.addService("shop", "mail", "mail.example.com")
	view.addService("shop", "pg", `{{if eq .Task.Slot "1"}}primary{{else}}standby{{end}}`)
	view.addService("shop", "namesake", "etcd")
	view.addService("shop", "db", "db{{.Task.Slot}}")
	view.addService("blog", "db", "db{{.Task.Slot}}")
	for end, want := range map[string]string{
		"etcd-2": "shop_etcd.2", "ETCD-1:53/udp,etcd.2": "shop_etcd.1:53/udp,etcd.2", "on-rack2": "shop_agent.2",
		"etcd-*": "shop_etcd", "etcd-1*": "shop_etcd.1", "standby": "shop_pg.2", "mail.example.com:25": "shop_mail:25",
		"etcd": "etcd", "etcd-3": "etcd-3", "earlier": "earlier", "*.example.com": "*.example.com", "mail.example.com.": "mail.example.com.",
		"db1": "several services have the host name db1: write blog_db.1 or shop_db.1",
	} {
		f, err := view.findEnds(t.Context(), types.Fault{From: "primary", To: end, Cut: true}, nil)
		switch {
		case err != nil && err.Error() != want:
			t.Errorf("%s: %v, want %s", end, err, want)
		case err == nil && (f.From != "shop_pg.1" || f.To != want):
			t.Errorf("%s: %s, want %s", end, f, want)
		}
	}
}

func TestOutsideHostWithNameOfTask(t *testing.T) {
	for _, c := range []struct {
		network string
		desired swarm.TaskState
		want    string
	}{
		{"shared", swarm.TaskStateRunning, "shop_mock"},
		{"shared", swarm.TaskStateShutdown, "pay.example.com"},
		{"other", swarm.TaskStateRunning, "pay.example.com"},
	} {
		view := new(faultView)
		view.addService("shop", "mock", "pay.example.com")
		for i := range view.tasks {
			view.tasks[i].DesiredState = c.desired
		}
		view.addService("shop", "app", "")
		for i, network := range []string{c.network, "shared"} {
			view.services[i].Spec.TaskTemplate.Networks = []swarm.NetworkAttachmentConfig{{Target: network}}
		}
		f, err := view.findEnds(t.Context(), types.Fault{From: "app", To: "pay.example.com", Cut: true}, nil)
		if err != nil || f.To != c.want {
			t.Errorf("%+v: %v, %v", c, f, err)
		}
	}
}
