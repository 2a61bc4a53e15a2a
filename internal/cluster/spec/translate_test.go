package spec

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/api/genericresource"

	"github.com/ovnd/ovnd/internal/model"
)

func TestImageNames(t *testing.T) {
	for image, want := range map[string][2]string{
		"nginx":                         {"nginx:latest", "nginx"},
		"nginx:1.27":                    {"nginx:1.27", "nginx"},
		"docker.io/library/nginx:1":     {"nginx:1", "nginx"},
		"ovnd/whoami":                   {"ovnd/whoami:latest", "ovnd/whoami"},
		"registry.test:5000/a/b:c":      {"registry.test:5000/a/b:c", "a/b"},
		"x@sha256:" + zeros(64):         {"x@sha256:" + zeros(64), "x"},
		"x:y@sha256:" + zeros(64):       {"x:y@sha256:" + zeros(64), "x"},
		"/usr/sbin/nginx":               {"/usr/sbin/nginx", "/usr/sbin/nginx"},
		"Upper":                         {"Upper", "Upper"},
		"":                              {"", ""},
		"python3.12":                    {"python3.12:latest", "python3.12"},
		"localhost/tools/agent:nightly": {"localhost/tools/agent:nightly", "tools/agent"},
	} {
		familiar, command := imageNames(image)
		if familiar != want[0] || command != want[1] {
			t.Errorf("%q: %q, %q, want %q", image, familiar, command, want)
		}
	}
}

func zeros(n int) string { return strings.Repeat("0", n) }

func TestCheckTaskSpec(t *testing.T) {
	bind := func(m swarmapi.Mount) func(*swarmapi.TaskSpec, *swarmapi.ContainerSpec) {
		return func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) { c.Mounts = []swarmapi.Mount{m} }
	}
	health := func(test ...string) func(*swarmapi.TaskSpec, *swarmapi.ContainerSpec) {
		return func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) {
			c.Healthcheck = &swarmapi.HealthConfig{Test: test}
		}
	}
	logs := func(name string, opts map[string]string) func(*swarmapi.TaskSpec, *swarmapi.ContainerSpec) {
		return func(ts *swarmapi.TaskSpec, _ *swarmapi.ContainerSpec) {
			ts.LogDriver = &swarmapi.Driver{Name: name, Options: opts}
		}
	}
	for want, edit := range map[string]func(*swarmapi.TaskSpec, *swarmapi.ContainerSpec){
		"--memory-swappiness is not supported": func(ts *swarmapi.TaskSpec, _ *swarmapi.ContainerSpec) {
			ts.Resources = &swarmapi.ResourceRequirements{MemorySwappiness: &gogotypes.Int64Value{}}
		},
		"--oom-score-adj is not supported": func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) { c.OomScoreAdj = 5 },
		"--cap-add is not supported":       func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) { c.CapabilityAdd = []string{"NET_ADMIN"} },
		"--read-only is not supported":     func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) { c.ReadOnly = true },
		"--sysctl is not supported": func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) {
			c.Sysctls = map[string]string{"vm.max_map_count": "262144"}
		},
		"--group is not supported":     func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) { c.Groups = []string{"adm"} },
		"--isolation is not supported": func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) { c.Isolation = swarmapi.ContainerIsolationHyperV },
		"Seccomp is not supported": func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) {
			c.Privileges = &swarmapi.Privileges{Seccomp: &swarmapi.Privileges_SeccompOpts{Mode: swarmapi.Privileges_SeccompOpts_UNCONFINED}}
		},
		"only container images can have volumes": bind(swarmapi.Mount{Type: swarmapi.MountTypeVolume, Source: "v", Target: "/v"}),
		"invalid mount target":                   bind(swarmapi.Mount{Source: "/s", Target: "t"}),
		"invalid bind mount source":              bind(swarmapi.Mount{Source: "s", Target: "/t"}),
		"    ":                                   bind(swarmapi.Mount{Source: "{{.Service.Name}}", Target: "/t"}),
		"type=tmpfs":                             bind(swarmapi.Mount{Type: swarmapi.MountTypeTmpfs, Target: "/t"}),
		"bind-propagation":                       bind(swarmapi.Mount{Source: "/s", Target: "/t", BindOptions: &swarmapi.Mount_BindOptions{Propagation: swarmapi.MountPropagationShared}}),
		"the only supported bind option is readonly": bind(swarmapi.Mount{Source: "/s", Target: "/t", BindOptions: &swarmapi.Mount_BindOptions{NonRecursive: true}}),
		`--secret s: uid "www" is not a number`: func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) {
			c.Secrets = []*swarmapi.SecretReference{{SecretName: "s", Target: &swarmapi.SecretReference_File{File: &swarmapi.FileTarget{UID: "www"}}}}
		},
		"--config c: target /tmp/x is in /tmp": func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) {
			c.Configs = []*swarmapi.ConfigReference{{ConfigName: "c", Target: &swarmapi.ConfigReference_File{File: &swarmapi.FileTarget{Name: "/tmp/x"}}}}
		},
		"--config c without a file": func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) {
			c.Configs = []*swarmapi.ConfigReference{{ConfigName: "c", Target: &swarmapi.ConfigReference_Runtime{}}}
		},
		`health check "FOO"`:     health("FOO", "x"),
		"health check CMD:":      health("CMD"),
		"health check CMD-SHELL": health("CMD-SHELL"),
		"--log-driver syslog":    logs("syslog", nil),
		"--log-opt tag":          logs("json-file", map[string]string{"tag": "x"}),
		"--log-opt max-size=-3":  logs("", map[string]string{"max-size": "-3"}),
		"--stop-signal BOGUS: choose one that kill -l lists": func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) {
			c.StopSignal = "BOGUS"
		},
		"":   logs("json-file", map[string]string{"max-size": "10m", "max-file": "3"}),
		" ":  health("CMD-SHELL", "curl -f localhost"),
		"  ": bind(swarmapi.Mount{Source: "/s", Target: "/t", ReadOnly: true, BindOptions: &swarmapi.Mount_BindOptions{}}),
		"     ": func(ts *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) {
			ts.Resources = &swarmapi.ResourceRequirements{Limits: &swarmapi.Resources{NanoCPUs: 1, MemoryBytes: 1}}
			c.PidsLimit, c.Sysctls = 5, map[string]string{"net.ipv4.ip_default_ttl": "5"}
			c.Secrets = []*swarmapi.SecretReference{{SecretName: "s", Target: &swarmapi.SecretReference_File{File: &swarmapi.FileTarget{UID: "33", GID: "33"}}}}
		},
		"   ": func(_ *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) {
			c.Privileges = &swarmapi.Privileges{NoNewPrivileges: true}
			c.CapabilityDrop = []string{"ALL"}
			c.StopSignal = "SIGQUIT"
		},
	} {
		c := &swarmapi.ContainerSpec{Image: "nginx"}
		spec := &swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: c}}
		edit(spec, c)
		err := checkTaskSpec(spec)
		if accepted := strings.TrimSpace(want) == ""; accepted != (err == nil) || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	if err := checkTaskSpec(&swarmapi.TaskSpec{}); err == nil {
		t.Error("a task without a container was accepted")
	}
}

// Container images support options that programs of the node do not.
func TestContainerImageSpec(t *testing.T) {
	spec := func(image string) *swarmapi.TaskSpec {
		return &swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{
			Image: image, User: "www", ReadOnly: true, CapabilityAdd: []string{"NET_ADMIN"}, CapabilityDrop: []string{"ALL"},
			Sysctls: map[string]string{"net.core.somaxconn": "5"},
			Mounts: []swarmapi.Mount{
				{Type: swarmapi.MountTypeVolume, Source: "data", Target: "/data"},
				{Type: swarmapi.MountTypeTmpfs, Target: "/tmp", TmpfsOptions: &swarmapi.Mount_TmpfsOptions{SizeBytes: 5, Options: `[["exec"]]`}},
				{Source: "/srv", Target: "/srv", ReadOnly: true},
			},
		}}}
	}
	pinned := "nginx:1@sha256:" + zeros(64)
	if err := checkTaskSpec(spec("nginx:1")); err == nil || strings.Count(err.Error(), "\n") != 3 {
		t.Errorf("a program: %v, want four problems", err)
	}
	task, err := TaskFromAPI(&swarmapi.Task{Spec: *spec(pinned)}, &swarmapi.NodeDescription{Platform: &swarmapi.Platform{}})
	if err != nil {
		t.Fatal(err)
	}
	want := []model.TaskMount{{Source: "data", Target: "/data", Type: model.MountVolume}, {Target: "/tmp", Type: model.MountTmpfs, Size: 5, Exec: true}, {Source: "/srv", Target: "/srv", ReadOnly: true}}
	if !slices.Equal(task.Mounts, want) || task.Image != pinned || task.User != "www" || !task.ReadOnly || len(task.CapAdd) != 1 || len(task.CapDrop) != 1 {
		t.Errorf("%+v", task)
	}
	other := spec(pinned)
	other.GetContainer().Mounts[1].TmpfsOptions.Options = `[["mpol","bind"]]`
	if err := checkTaskSpec(other); err == nil || !strings.Contains(err.Error(), "mpol=bind") {
		t.Errorf("an unknown option: %v", err)
	}
	other = spec(pinned)
	other.GetContainer().Sysctls["vm.swappiness"] = "5"
	if err := checkTaskSpec(other); err == nil || !strings.Contains(err.Error(), "--sysctl") {
		t.Errorf("a setting of the machine: %v", err)
	}
}

// The result of a template is checked on the node, where its values are known.
func TestTaskFromAPIRefuses(t *testing.T) {
	for want, edit := range map[string]func(*swarmapi.Task, *swarmapi.ContainerSpec){
		"invalid bind mount source, must be an absolute path: web": func(_ *swarmapi.Task, c *swarmapi.ContainerSpec) {
			c.Mounts = []swarmapi.Mount{{Source: "{{.Service.Name}}", Target: "/t"}}
		},
		"expanding env failed":       func(_ *swarmapi.Task, c *swarmapi.ContainerSpec) { c.Env = []string{"A={{.Nothing}}"} },
		"--cap-add is not supported": func(_ *swarmapi.Task, c *swarmapi.ContainerSpec) { c.CapabilityAdd = []string{"ALL"} },
		"The network none cannot be used with services": func(t *swarmapi.Task, _ *swarmapi.ContainerSpec) {
			n := testNetwork("h", "none")
			n.Spec.Annotations.Labels = map[string]string{"com.docker.swarm.predefined": "true"}
			t.Networks = []*swarmapi.NetworkAttachment{{Network: n}}
		},
		"the swarm allocated no address on network net": func(t *swarmapi.Task, _ *swarmapi.ContainerSpec) {
			t.Networks = []*swarmapi.NetworkAttachment{{Network: testNetwork("n", "net")}}
		},
		"ovnd supports overlay networks only": func(t *swarmapi.Task, _ *swarmapi.ContainerSpec) {
			n := testNetwork("n", "net")
			n.DriverState.Name = "macvlan"
			t.Networks = []*swarmapi.NetworkAttachment{{Network: n}}
		},
	} {
		c := &swarmapi.ContainerSpec{Image: "nginx"}
		task := &swarmapi.Task{
			Spec:               swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: c}},
			ServiceAnnotations: swarmapi.Annotations{Name: "web"},
		}
		edit(task, c)
		if _, err := TaskFromAPI(task, &swarmapi.NodeDescription{Platform: &swarmapi.Platform{}}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

// A task gets its reserved resources as environment variables, and may use the
// machine's own network.
func TestTaskOfTheMachine(t *testing.T) {
	host := testNetwork("h", "host")
	host.Spec.Annotations.Labels = map[string]string{"com.docker.swarm.predefined": "true"}
	task, err := TaskFromAPI(&swarmapi.Task{
		Spec:                     swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Image: "nginx"}}},
		AssignedGenericResources: genericresource.NewSet("gpu", "A1", "B2"),
		Networks:                 []*swarmapi.NetworkAttachment{{Network: host}},
	}, &swarmapi.NodeDescription{Platform: &swarmapi.Platform{}})
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(task.Env, []string{"DOCKER_RESOURCE_GPU=A1,B2"}) || !task.HostNetwork || len(task.Networks) != 0 {
		t.Errorf("%+v", task)
	}
}

// No request body makes the checks of a service or its translation panic.
func FuzzServiceSpec(f *testing.F) {
	f.Add([]byte(`{"Name":"web","TaskTemplate":{"ContainerSpec":{"Image":"nginx","Args":["-g","daemon off;"]},"RestartPolicy":{"Condition":"any","Delay":50000000}},"Mode":{"Replicated":{"Replicas":3}},"UpdateConfig":{"Parallelism":1}}`))
	f.Add([]byte(`{"Name":"a","TaskTemplate":{"ContainerSpec":{"Image":"b","Env":["A={{.Task.Slot}}","{{"],"Mounts":[{"Type":"bind","Source":"/a","Target":"/b"}],"Healthcheck":{"Test":["CMD"]}},"LogDriver":{"Options":{"max-size":"1k"}}},"EndpointSpec":{"Mode":"dnsrr","Ports":[{"TargetPort":1,"Protocol":"udp"}]}}`))
	f.Add([]byte(`{"TaskTemplate":{"ContainerSpec":{"Secrets":[null],"Configs":[null],"Ulimits":[null]},"Networks":[{}]},"Mode":{"Global":{}}}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		var spec swarm.ServiceSpec
		if json.Unmarshal(body, &spec) != nil {
			return
		}
		if checkRuntime(&spec) != nil {
			return
		}
		s, err := convert.ServiceSpecToGRPC(spec)
		if err != nil || check(&s) != nil {
			return
		}
		_ = serviceName(spec.TaskTemplate.ContainerSpec.Image)
		task := &swarmapi.Task{ID: "t", Spec: s.Task, Slot: 1, Endpoint: &swarmapi.Endpoint{Spec: s.Endpoint}}
		if got, err := TaskFromAPI(task, &swarmapi.NodeDescription{Platform: &swarmapi.Platform{}}); err == nil && got.StopGrace < 0 {
			t.Errorf("stop grace %v", got.StopGrace)
		}
	})
}
