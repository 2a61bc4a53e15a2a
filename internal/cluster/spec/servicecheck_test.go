package spec

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// containerService returns a service with one container, after edit has changed it.
func containerService(edit func(*swarmapi.ServiceSpec, *swarmapi.ContainerSpec)) *swarmapi.ServiceSpec {
	c := &swarmapi.ContainerSpec{Image: "nginx"}
	s := &swarmapi.ServiceSpec{
		Annotations: swarmapi.Annotations{Name: "web"},
		Task:        swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: c}},
	}
	if edit != nil {
		edit(s, c)
	}
	return s
}

// check returns a manager's objections to a new service in an empty swarm.
func check(s *swarmapi.ServiceSpec) error {
	_, err := fakeHost{}.manager().check(NewSwarm(context.Background(), &fakeControl{}), s, Request{})
	return err
}

// Settings that no node can ever accept are refused when the service is created.
func TestCheckServiceSpec(t *testing.T) {
	type edit = func(*swarmapi.ServiceSpec, *swarmapi.ContainerSpec)
	env := func(kv string) edit {
		return func(_ *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) { c.Env = []string{kv} }
	}
	hostname := func(name string) edit {
		return func(_ *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) { c.Hostname = name }
	}
	hosts := func(lines ...string) edit {
		return func(_ *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) { c.Hosts = lines }
	}
	ulimit := func(name string, soft, hard int64) edit {
		return func(_ *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) {
			c.Ulimits = []*swarmapi.ContainerSpec_Ulimit{{Name: name, Soft: soft, Hard: hard}}
		}
	}
	constrain := func(constraints ...string) edit {
		return func(s *swarmapi.ServiceSpec, _ *swarmapi.ContainerSpec) {
			s.Task.Placement = &swarmapi.Placement{Constraints: constraints}
		}
	}
	alias := func(names ...string) edit {
		return func(s *swarmapi.ServiceSpec, _ *swarmapi.ContainerSpec) {
			s.Task.Networks = []*swarmapi.NetworkAttachmentConfig{{Target: "n", Aliases: names}}
		}
	}
	for _, tt := range []struct {
		name string
		edit edit
		want string // part of the error; empty: accepted
	}{
		{"plain", nil, ""},
		{"template", env("SLOT={{.Task.Slot}}"), ""},
		{"variable to remove", env("LANG"), ""},
		{"constraints", constrain("node.labels.zone != a", "engine.labels.ovnd==true", "Node.Role==manager"), ""},
		{"constraint without operator", constrain("node.role=manager"), `--constraint node.role=manager: want KEY==VALUE or KEY!=VALUE`},
		{"constraint without value", constrain("node.role=="), `--constraint node.role==: value '' is invalid`},
		{"constraint by unknown key", constrain("node.role==worker", "node.host==n1"), `--constraint node.host==n1: no node has the key node.host: use node.id, `},
		{"constraint by label", constrain("zone==a"), `node.platform.arch, node.labels.NAME or engine.labels.NAME`},
		{"constraint by a role that no node has", constrain("node.role==boss"), `--constraint node.role==boss: a node's role is manager or worker`},
		{"constraint by address", constrain("node.ip==192.0.2.1", "node.ip!=2001:db8::/32"), ""},
		{"constraint by part of an address", constrain("node.ip==192.0"), `--constraint node.ip==192.0: want an IP address`},
		{"negative grace", func(_ *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) {
			c.StopGracePeriod = gogotypes.DurationProto(-time.Second)
		}, "--stop-grace-period -1s: it must not be negative"},
		{"unknown field", env("FORMAT={{ .Status }}"), `--env FORMAT={{ .Status }}: double braces begin a template, and this template is invalid. For literal braces, write --env FORMAT={{"{{"}} .Status }}`},
		{"no template", env("A={{}}"), `write --env A={{"{{"}}}}`},
		{"escaped", env(`FORMAT={{"{{"}} .Status }}`), ""},
		{"one brace", env(`JSON={"a":{"b":1}}`), ""},
		{"hostname", hostname("web-{{.Task.Slot}}.example.org"), ""},
		{"longest hostname", hostname(strings.Repeat("h", 64)), ""},
		{"long hostname", hostname(strings.Repeat("h", 65)), "it has 65 bytes, and the limit is 64"},
		{"long once expanded", hostname("a-name-that-is-itself-quite-long-but-not-too-long.{{.Task.ID}}"), "the limit is 64"},
		{"hostname with a space", hostname("my web"), `--hostname "my web": a name must not have spaces`},
		{"hostname template", hostname("{{.Nope}}"), "--hostname {{.Nope}}: double braces"},
		{"hosts", hosts("10.0.0.9 db db.local", "host-gateway host.docker.internal", "fd00::1 six"), ""},
		{"host without a name", hosts("10.0.0.9"), "want an address and a name"},
		{"host with a bad address", hosts("10.0.0.999 db"), "--host db:10.0.0.999: want an IP address or host-gateway"},
		{"ulimit", ulimit("nofile", 1024, 2048), ""},
		{"unlimited", ulimit("core", 0, -1), ""},
		{"unknown ulimit", ulimit("files", 1, 1), "--ulimit files: invalid ulimit name"},
		{"soft above hard", ulimit("nofile", 10, 5), "the soft limit is above the hard limit"},
		{"soft unlimited", ulimit("nofile", -1, 5), "the soft limit is above the hard limit"},
		{"alias", alias("db", "db.example"), ""},
		{"alias with a space", alias("my db"), `--network alias "my db": a name must not have spaces`},
		{"many aliases", alias(slices.Repeat([]string{"a"}, 129)...), "129 aliases: a service has 128 at most"},
		{"host without a command", func(_ *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) { c.Image = "host" }, "image host needs a command"},
		{"host with a command", func(_ *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) { c.Image, c.Args = "host", []string{"/bin/x"} }, ""},
		{"zero byte", func(_ *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) { c.Args = []string{"a\x00b"} }, "has a zero byte"},
	} {
		err := check(containerService(tt.edit))
		if (tt.want == "") != (err == nil) || err != nil && (!strings.Contains(err.Error(), tt.want) || !cerrdefs.IsInvalidArgument(err)) {
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}
}

// One error message lists all problems, with the names that the user has used.
func TestAllProblemsAtOnce(t *testing.T) {
	s := containerService(func(s *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) {
		s.Task.Resources = &swarmapi.ResourceRequirements{MemorySwappiness: &gogotypes.Int64Value{}}
		c.Sysctls = map[string]string{"vm.swappiness": "1"}
		s.Task.LogDriver = &swarmapi.Driver{Options: map[string]string{"tag": "x", "labels": "y"}}
		s.Endpoint = &swarmapi.EndpointSpec{Ports: []*swarmapi.PortConfig{{TargetPort: 1, PublishedPort: 2, Protocol: swarmapi.ProtocolSCTP}}}
		c.Hostname = "my web"
		c.Mounts = []swarmapi.Mount{{Source: "s", Target: "/t"}, {Type: swarmapi.MountTypeTmpfs, Target: "/u"}}
		c.Env = []string{"A={{.B}}"}
	})
	err := check(s)
	for _, want := range []string{"--memory-swappiness", "--sysctl", "--log-opt tag", "--log-opt labels", "-p 2:1/sctp", "--hostname", "bind mount source", "target=/u", "--env A="} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("no %s in %v", want, err)
		}
	}
	if got := inUsersWords(err, nil); !errors.Is(got, err) || got.Error() != err.Error() {
		t.Errorf("without a stack: %v", got)
	}
	err = inUsersWords(err, map[string]string{stackLabel: "app"})
	for _, want := range []string{"sysctls is", "logging.options tag", "ports 2:1/sctp", "hostname \"my web\"", "environment A="} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("no %s in %v", want, err)
		}
	}
	if strings.Contains(err.Error(), " --l") || !cerrdefs.IsInvalidArgument(err) {
		t.Errorf("%v", err)
	}
}

func TestCheckEndpointSpec(t *testing.T) {
	for want, p := range map[string]swarmapi.PortConfig{
		"":                        {TargetPort: 80},
		"target 0 of -p":          {PublishedPort: 80},
		"target 65536 of -p":      {TargetPort: 65536},
		"published 65536 of -p":   {TargetPort: 80, PublishedPort: 65536},
		"-p 5:6/sctp is not supp": {TargetPort: 6, PublishedPort: 5, Protocol: swarmapi.ProtocolSCTP},
		`-p name "a b"`:           {TargetPort: 6, Name: "a b"},
	} {
		err := checkEndpointSpec(&swarmapi.EndpointSpec{Ports: []*swarmapi.PortConfig{&p}})
		if (want == "") != (err == nil) || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v", p, err)
		}
	}
	ports := func(n int, mode swarmapi.PortConfig_PublishMode) *swarmapi.EndpointSpec {
		e := &swarmapi.EndpointSpec{}
		for i := range n {
			e.Ports = append(e.Ports, &swarmapi.PortConfig{TargetPort: uint32(i + 1), PublishedPort: uint32(i + 1), PublishMode: mode})
		}
		return e
	}
	if err := checkEndpointSpec(ports(16384, swarmapi.PublishModeIngress)); err != nil {
		t.Errorf("16384 ports: %v", err)
	}
	if err := checkEndpointSpec(ports(16385, swarmapi.PublishModeIngress)); err == nil || !strings.Contains(err.Error(), "-p names 16385 ports") {
		t.Errorf("16385 ports: %v", err)
	}
	if err := checkEndpointSpec(ports(16385, swarmapi.PublishModeHost)); err != nil {
		t.Errorf("16385 ports of the task's node: %v", err)
	}
}

// If a node cannot enforce a limit, a warning names the node.
func TestWarnLimits(t *testing.T) {
	node := func(name string, labels ...string) *swarmapi.Node {
		l := make(map[string]string)
		for i := 0; i < len(labels); i += 2 {
			l[labels[i]] = labels[i+1]
		}
		return &swarmapi.Node{Description: &swarmapi.NodeDescription{Hostname: name, Engine: &swarmapi.EngineDescription{Labels: l}}}
	}
	low, high, free, old := node("low", LabelUlimits, "core=0,nofile=1000"), node("high", LabelUlimits, "nofile=5000"), node("free", LabelUlimits, ""), node("old")
	for _, tt := range []struct {
		hard  int64
		nodes []*swarmapi.Node
		want  string
	}{
		{1000, []*swarmapi.Node{low}, ""},
		{1001, []*swarmapi.Node{low}, "--ulimit nofile=5:1001: tasks get at most 1000 on node low"},
		{1001, []*swarmapi.Node{low, high}, "1000 on node low"},
		{-1, []*swarmapi.Node{low, high}, "1000 on nodes high, low"},
		{-1, []*swarmapi.Node{free}, ""},
		{-1, []*swarmapi.Node{old}, ""}, // an earlier version, or Docker
		{-1, nil, ""},
	} {
		got := warnUlimit(&swarmapi.ContainerSpec_Ulimit{Name: "nofile", Soft: 5, Hard: tt.hard}, tt.nodes)
		if (tt.want == "") != (got == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%d: %q, want %q", tt.hard, got, tt.want)
		}
	}
	bare, full := node("bare", LabelOvnd, "true"), node("full", LabelOvnd, "true", LabelCgroup, "cpu,memory,pids")
	for _, tt := range []struct {
		limits model.ResourceLimits
		nodes  []*swarmapi.Node
		want   string
	}{
		{model.ResourceLimits{}, []*swarmapi.Node{bare}, ""},
		{model.ResourceLimits{Memory: 1 << 20}, []*swarmapi.Node{full, old}, ""},
		{model.ResourceLimits{Memory: 1 << 20, NanoCPUs: 1}, []*swarmapi.Node{full, bare}, "--limit-cpu, --limit-memory: not enforced on node bare, "},
		{model.ResourceLimits{PIDs: 5}, []*swarmapi.Node{bare, bare, bare, bare, bare}, "nodes bare, bare, bare and 2 more"},
	} {
		if got := warnResources(tt.limits, tt.nodes); (tt.want == "") != (got == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%+v: %q, want %q", tt.limits, got, tt.want)
		}
	}
	if got := Candidates([]*swarmapi.Node{low, high}, &swarmapi.Placement{Constraints: []string{"node.hostname==high"}}); len(got) != 1 || got[0] != high {
		t.Errorf("candidates: %v", got)
	}
}

// Only new images are pinned to a digest.
func TestPinImage(t *testing.T) {
	digest := "@sha256:" + zeros(64)
	a := &Manager{Host: fakeHost{pinImage: func(_ context.Context, r ImageRequest) (string, string, error) {
		if r.Image == "private" && r.EncodedRegistryAuth != "me" {
			return "", "", errors.New("denied")
		}
		return r.Image + digest, "was " + r.Current, nil
	}}}
	pin := func(c *swarmapi.ContainerSpec, current *swarmapi.Service, auth string) (string, error) {
		task := &swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: c}}
		return a.pinImage(t.Context(), NewSwarm(t.Context(), &fakeControl{}), task, current, auth)
	}
	existing := &swarmapi.Service{Spec: *containerService(func(_ *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) { c.Image = "nginx" })}
	for _, tt := range []struct {
		image   string
		current *swarmapi.Service
		want    string
	}{
		{"nginx", nil, "nginx" + digest},
		{"nginx", existing, "nginx"}, // scaled
		{"nginx:2", existing, "nginx:2" + digest},
		{"redis" + digest, nil, "redis" + digest},
	} {
		c := &swarmapi.ContainerSpec{Image: tt.image}
		if _, err := pin(c, tt.current, ""); err != nil || c.Image != tt.want {
			t.Errorf("%s: %s, %v, want %s", tt.image, c.Image, err, tt.want)
		}
	}
	if _, err := pin(&swarmapi.ContainerSpec{Image: "private"}, nil, ""); !cerrdefs.IsInvalidArgument(err) {
		t.Errorf("without credentials: %v", err)
	}
	if _, err := pin(&swarmapi.ContainerSpec{Image: "private"}, nil, "me"); err != nil {
		t.Errorf("with credentials: %v", err)
	}
}
