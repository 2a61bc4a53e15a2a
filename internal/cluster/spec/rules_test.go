package spec

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
)

// enforcingNode returns a node of a version with rules.
func enforcingNode(name string) *swarmapi.Node {
	n := testNode(name, "1024")
	n.Description.Engine.Labels[LabelRules] = "true"
	return n
}

// labelled returns the service db with labels, each as KEY=VALUE.
func labelled(labels ...string) swarm.ServiceSpec {
	s := publishing()
	s.Name, s.Labels = "db", make(map[string]string)
	for _, label := range labels {
		key, value, _ := strings.Cut(label, "=")
		s.Labels[key] = value
	}
	return s
}

func submit(t *testing.T, ctl *fakeControl, req Request) (*swarmapi.ServiceSpec, string, error) {
	t.Helper()
	m := fakeHost{invitations: []string{"dba"}}.manager()
	s, warnings, err := m.Service(t.Context(), NewSwarm(t.Context(), ctl), req)
	return s, strings.Join(warnings, "\n"), err
}

func TestRulesAreChecked(t *testing.T) {
	onContainers, onDocker := labelled(), labelled("ovnd.allow.80=any")
	onContainers.TaskTemplate.ContainerSpec.Labels = map[string]string{"ovnd.allow.80": "any"}
	misplaced := labelled()
	misplaced.TaskTemplate.ContainerSpec.Labels = map[string]string{"ovnd.drain-delay": "20s"}
	onDocker.TaskTemplate.Placement = &swarm.Placement{Constraints: []string{"engine.labels.ovnd!=true"}}
	for name, tt := range map[string]struct {
		spec         swarm.ServiceSpec
		err, warning string
	}{
		"valid":              {spec: labelled("ovnd.allow.80=web, db, invite:dba, nodes, 10.0.0.0/8")},
		"port":               {spec: labelled("ovnd.allow.http=any"), err: `"ovnd.allow.http"`},
		"typing error":       {spec: labelled("ovnd.allow80=any"), err: "want ovnd.allow.PORT"},
		"invisible":          {spec: labelled("\u200bovnd.allow.80=any"), err: "invisible character"},
		"on containers":      {spec: onContainers, err: "deploy.labels"},
		"misplaced":          {spec: misplaced, err: "deploy.labels"},
		"on Docker's nodes":  {spec: onDocker, err: "Docker's nodes cannot enforce"},
		"mistyped":           {spec: labelled("ovnd.alow.80=web"), err: "did you mean ovnd.allow.80?"},
		"other spelling":     {spec: labelled("OVND.Allow.80=web", "OVND.egress=example.com")},
		"unknown":            {spec: labelled("ovnd.drain=5s"), err: "nearest name is ovnd.drain-delay"},
		"repeated":           {spec: labelled("ovnd.allow.80=web", "ovnd.allow.80/tcp=nodes"), warning: "for the same ports"},
		"audit":              {spec: labelled("ovnd.allow.80=web", "ovnd.audit=true")},
		"audit alone":        {spec: labelled("ovnd.audit=true"), warning: "no effect without rules"},
		"audit, mistyped":    {spec: labelled("ovnd.audit=ture"), err: "want true or false"},
		"unknown service":    {spec: labelled("ovnd.allow.80=wbe"), warning: "names wbe, but there is no such service"},
		"unknown invitation": {spec: labelled("ovnd.allow.80=invite:bob"), warning: "no such invitation"},
	} {
		ctl := &fakeControl{nodes: []*swarmapi.Node{enforcingNode("n1")}, services: []*swarmapi.Service{{ID: "web", Spec: *containerService(nil)}}}
		_, warning, err := submit(t, ctl, Request{Spec: tt.spec})
		if (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
			t.Errorf("%s: error %v, want %q", name, err, tt.err)
		}
		if (warning == "") != (tt.warning == "") || !strings.Contains(warning, tt.warning) {
			t.Errorf("%s: warning %q, want %q", name, warning, tt.warning)
		}
	}
}

func TestLostRulesAreNamed(t *testing.T) {
	ctl := &fakeControl{nodes: []*swarmapi.Node{enforcingNode("n1")}}
	stored := func(spec swarm.ServiceSpec) *swarmapi.ServiceSpec {
		s, _, err := submit(t, ctl, Request{Spec: spec})
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	const web, dba = "ovnd.allow.80=nodes,db", "ovnd.allow.81=invite:dba"
	open, protected := stored(labelled()), stored(labelled(web, dba))
	risky := labelled(web)
	risky.TaskTemplate.ContainerSpec.Env, risky.UpdateConfig = []string{"A=1"}, &swarm.UpdateConfig{FailureAction: swarm.UpdateFailureActionRollback}
	current := &swarmapi.Service{Spec: *protected, PreviousSpec: open}
	for want, req := range map[string]Request{
		"": {Spec: labelled("ovnd.allow.80-81=db,nodes,invite:dba"), Current: current},
		"it had ovnd.allow.80=db,nodes ovnd.allow.81=invite:dba": {Spec: labelled(), Current: current},
		"loses its last rule":                                    {Spec: labelled(web, dba), Current: current, Rollback: true},
		"ovnd.allow.80 of service db no longer lists nodes":      {Spec: labelled("ovnd.allow.80=db", dba), Current: current},
		"loses the rule ovnd.allow.81, which let in invite:dba":  {Spec: labelled(web), Current: current},
		"ovnd.audit turns its rules off":                         {Spec: labelled(web, dba, "ovnd.audit=true"), Current: current},
		"rolls back, rule ovnd.allow.80 of service db no longer": {Spec: risky, Current: &swarmapi.Service{Spec: *stored(labelled("ovnd.allow.80=db"))}},
	} {
		if _, got, err := submit(t, ctl, req); err != nil || (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("warning %q, %v; want %q", got, err, want)
		}
	}
}

func TestRollbackKeepsFirstProtections(t *testing.T) {
	ctl := &fakeControl{nodes: []*swarmapi.Node{enforcingNode("n1")}}
	const rule, list, audit = "ovnd.allow.80=db", "ovnd.egress=a.test", "ovnd.audit=true"
	for _, c := range []struct{ before, update, want []string }{
		{[]string{"a=1"}, []string{"a=2", rule}, []string{"a=1", rule}},
		{[]string{list}, []string{rule}, []string{rule, list}},
		{[]string{rule}, []string{"ovnd.allow.80=any", list}, []string{rule, list}},
		{[]string{rule, list, audit}, []string{rule}, []string{rule}},
		{[]string{rule}, nil, nil},
		{nil, []string{rule, audit}, nil},
	} {
		before, _, _ := submit(t, ctl, Request{Spec: labelled(c.before...)})
		update, current := labelled(c.update...), &swarmapi.Service{Spec: *before}
		update.TaskTemplate.ForceUpdate, update.UpdateConfig = 1, &swarm.UpdateConfig{FailureAction: swarm.UpdateFailureActionRollback}
		s, _, err := submit(t, ctl, Request{Spec: update, Current: current})
		if err != nil {
			t.Fatal(err)
		}
		switch first := ClosedFirst(s, current); {
		case (first == nil) != (c.want == nil):
			t.Errorf("%v: it stores %v first", c, first)
		case first != nil && (!maps.Equal(first.Annotations.Labels, labelled(c.want...).Labels) || inspect.ReplacesTasks(first, before)):
			t.Errorf("%v: it stores %v first", c, first)
		}
	}
}

// published returns the service db with labels, and its port 80 published as 8080.
func published(labels ...string) swarm.ServiceSpec {
	s := labelled(labels...)
	s.EndpointSpec = &swarm.EndpointSpec{Ports: []swarm.PortConfig{{Protocol: "tcp", TargetPort: 80, PublishedPort: 8080}}}
	return s
}

func TestRulesSayWhoMayUsePublishedPorts(t *testing.T) {
	ctl := &fakeControl{nodes: []*swarmapi.Node{enforcingNode("n1")}}
	spelling := regexp.MustCompile(`ovnd\.allow\.[^ =]+=\S*[^. ]`)
	for labels, want := range map[string][]string{ // the spellings in the error
		"ovnd.allow.80=nodes,outside":                      nil,
		"ovnd.allow.80=nodes,192.0.2.1":                    nil,
		"ovnd.allow.80=any":                                nil,
		"ovnd.allow.81=nodes":                              nil,
		"ovnd.allow.80/udp=nodes ovnd.allow.80=outside":    nil,
		"ovnd.allow.81=10.0.0.0/8":                         nil,
		"ovnd.allow.80/udp=192.0.2.1":                      {"ovnd.allow.80=192.0.2.1/32", "ovnd.allow.80/udp=192.0.2.1/32"},
		"ovnd.allow.8080/udp=192.0.2.1":                    {"ovnd.allow.80=192.0.2.1/32", "ovnd.allow.8080/udp=192.0.2.1/32"},
		"ovnd.allow.8000-8100=192.0.2.1":                   {"ovnd.allow.80=192.0.2.1/32", "ovnd.allow.8000-8100=192.0.2.1/32"},
		"ovnd.allow.all=nodes ovnd.allow.80=outside":       nil,
		"ovnd.allow.8080=nodes ovnd.allow.80=outside":      nil,
		"ovnd.allow.8000-9000=nodes":                       nil,
		"ovnd.allow.80=nodes":                              {"ovnd.allow.80=nodes,outside", "ovnd.allow.80=127.0.0.1/32,nodes"},
		"ovnd.allow.80=nodes ovnd.audit=true":              {"ovnd.allow.80=nodes,outside", "ovnd.allow.80=127.0.0.1/32,nodes"},
		"ovnd.allow.all=":                                  {"ovnd.allow.all=outside", "ovnd.allow.all=127.0.0.1/32"},
		"ovnd.allow.80=outside,192.0.2.1":                  {"ovnd.allow.80=192.0.2.1/32", "ovnd.allow.80=outside"},
		"ovnd.allow.80=any,192.0.2.1":                      {"ovnd.allow.80=service:*,invite:*,192.0.2.1/32,nodes", "ovnd.allow.80=any"},
		"ovnd.allow.8080=192.0.2.1":                        {"ovnd.allow.80=192.0.2.1/32", "ovnd.allow.8080=192.0.2.1/32"},
		"ovnd.allow.8080/tcp=192.0.2.1 ovnd.allow.all=any": {"ovnd.allow.80=192.0.2.1/32", "ovnd.allow.8080/tcp=192.0.2.1/32"},
	} {
		_, _, err := submit(t, ctl, Request{Spec: published(strings.Fields(labels)...)})
		if got := spelling.FindAllString(fmt.Sprint(err), -1); (err == nil) != (want == nil) || !slices.Equal(got, want) {
			t.Errorf("%s: %v, want the spellings %q", labels, err, want)
		}
		if len(want) > 0 && !strings.Contains(labels, " ") {
			if _, _, err := submit(t, ctl, Request{Spec: published(want[0])}); err != nil {
				t.Errorf("the advice for %s is refused: %v", labels, err)
			}
		}
	}
	local := published("ovnd.allow.80=nodes")
	local.EndpointSpec.Ports[0].PublishMode = swarm.PortConfigPublishModeHost
	local.TaskTemplate.ContainerSpec.Labels = map[string]string{"ovnd.host-ip.8080": "127.0.0.1"}
	if _, _, err := submit(t, ctl, Request{Spec: local}); err != nil {
		t.Errorf("a port on loopback: %v", err)
	}
}

func TestServicesWithSlipsCanBeEdited(t *testing.T) {
	ctl := &fakeControl{nodes: []*swarmapi.Node{enforcingNode("n1")}}
	for _, slip := range []string{"ovnd.alow.80=nodes", "ovnd.allow.8080=192.0.2.1", "ovnd.allow.80=nodes"} {
		old := published(slip, "com.docker.stack.namespace=shop")
		stored, err := convert.ServiceSpecToGRPC(old)
		if err != nil {
			t.Fatal(err)
		}
		current := &swarmapi.Service{Spec: stored}
		if _, _, err := submit(t, ctl, Request{Spec: old, Current: current}); err == nil {
			t.Errorf("a deploy with %s is accepted", slip)
		}
		if _, _, err := submit(t, ctl, Request{Spec: published("com.docker.stack.namespace=shop"), Current: current}); err != nil {
			t.Errorf("a deploy of a file without %s: %v", slip, err)
		}
		ShowDeployed(&old)
		if _, _, err := submit(t, ctl, Request{Spec: old, Current: current}); err != nil {
			t.Errorf("an edit with %s: %v", slip, err)
		}
		if old.Labels["ovnd.egres"] = "example.com"; !strings.Contains(fmt.Sprint(submit(t, ctl, Request{Spec: old, Current: current})), "ovnd.egress?") {
			t.Errorf("an edit with %s and a new slip is accepted", slip)
		}
	}
}

func TestOpenedPortsAreNamed(t *testing.T) {
	const office = "ovnd.allow.80=192.0.2.1,2001:db8::1"
	ctl := &fakeControl{nodes: []*swarmapi.Node{enforcingNode("n1")}}
	expect := func(req Request, want string) *swarmapi.Service {
		t.Helper()
		s, got, err := submit(t, ctl, req)
		if err != nil || (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Fatalf("warning %q, %v; want %q", got, err, want)
		}
		return &swarmapi.Service{Spec: *s}
	}
	limited, unpublished := expect(Request{Spec: published(office)}, ""), expect(Request{Spec: labelled(office)}, "")
	expect(Request{Spec: published("ovnd.allow.80=outside")}, "")
	expect(Request{Spec: published("ovnd.allow.81=nodes"), Current: limited}, "no longer limited")
	ctl.nodes = append(ctl.nodes, dockerNode("docker"))
	expect(Request{Spec: published(office), Current: unpublished}, "docker cannot apply rules to published ports")
}

// The first rule moves only the tasks on nodes that cannot enforce it, and the removal of the last one moves none.
func TestRulesConstrainTasks(t *testing.T) {
	current, old := enforcingNode("current"), dockerNode("old")
	ctl := &fakeControl{nodes: []*swarmapi.Node{current, old}}
	update := func(before *swarmapi.Service, spec swarm.ServiceSpec) (*swarmapi.Service, string) {
		s, warning, err := submit(t, ctl, Request{Spec: spec, Current: before})
		if err != nil {
			t.Fatal(err)
		}
		return &swarmapi.Service{Spec: *s}, warning
	}
	moves := func(from, to *swarmapi.Service, n *swarmapi.Node) bool {
		return orchestrator.IsTaskDirty(to, &swarmapi.Task{Spec: from.Spec.Task}, n)
	}
	open, _ := update(nil, labelled())
	protected, warning := update(open, labelled("ovnd.allow.80=any"))
	if moves(open, protected, current) || !moves(open, protected, old) || !strings.Contains(warning, "old cannot enforce") {
		t.Errorf("the first rule gives %v, and the warning %q", protected.Spec.Task.Placement, warning)
	}

	// A client sends the constraint back.
	again, last := labelled("ovnd.allow.81=any"), labelled()
	again.TaskTemplate.Placement = &swarm.Placement{Constraints: []string{rulesConstraint}}
	last.TaskTemplate.Placement = &swarm.Placement{Constraints: []string{"node.role==worker", rulesConstraint}}
	if s, _ := update(protected, again); !slices.Equal(s.Spec.Task.Placement.Constraints, []string{rulesConstraint}) {
		t.Errorf("another rule gives %v", s.Spec.Task.Placement)
	}
	if s, _ := update(protected, last); moves(protected, s, current) || !slices.Equal(s.Spec.Task.Placement.Constraints, []string{"node.role==worker"}) {
		t.Errorf("the removal of the last rule gives %v", s.Spec.Task.Placement)
	}
}
