package spec

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

// Each option of which a manager refuses some values, or warns about them, has a sample
// here, and the user gets the answer when the service is created.
func TestCheckedServiceOptions(t *testing.T) {
	type edit = func(*swarm.ServiceSpec)
	task := func(edit func(*swarm.TaskSpec)) edit {
		return func(s *swarm.ServiceSpec) { edit(&s.TaskTemplate) }
	}
	of := func(edit func(*swarm.ContainerSpec)) edit {
		return func(s *swarm.ServiceSpec) { edit(s.TaskTemplate.ContainerSpec) }
	}
	privileges := func(p swarm.Privileges) edit { return of(func(c *swarm.ContainerSpec) { c.Privileges = &p }) }
	selinux := func(c swarm.SELinuxContext) edit { return privileges(swarm.Privileges{SELinuxContext: &c}) }
	mounts := func(m mount.Mount) edit {
		m.Target = "/m"
		return of(func(c *swarm.ContainerSpec) { c.Mounts = []mount.Mount{m} })
	}
	driver := func(d mount.Driver) edit {
		return mounts(mount.Mount{Type: mount.TypeVolume, VolumeOptions: &mount.VolumeOptions{DriverConfig: &d}})
	}
	limit := func(l swarm.Limit) edit {
		return task(func(t *swarm.TaskSpec) { t.Resources = &swarm.ResourceRequirements{Limits: &l} })
	}
	port := func(p swarm.PortConfig) edit {
		p.TargetPort = 80
		return func(s *swarm.ServiceSpec) { s.EndpointSpec = &swarm.EndpointSpec{Ports: []swarm.PortConfig{p}} }
	}
	swappiness := int64(5)
	samples := map[string]struct {
		edit edit
		want string
	}{
		"swarm.TaskSpec.PluginSpec":            {task(func(t *swarm.TaskSpec) { t.PluginSpec = &swarm.RuntimeSpec{} }), "plugins need Docker nodes"},
		"swarm.TaskSpec.NetworkAttachmentSpec": {task(func(t *swarm.TaskSpec) { t.NetworkAttachmentSpec = &swarm.NetworkAttachmentSpec{} }), "not supported"},
		"swarm.TaskSpec.Runtime":               {task(func(t *swarm.TaskSpec) { t.Runtime = "x" }), `unsupported runtime type: "x"`},
		"swarm.ContainerSpec.Isolation":        {of(func(c *swarm.ContainerSpec) { c.Isolation = container.IsolationHyperV }), "--isolation is not supported"},
		"swarm.ContainerSpec.Sysctls":          {of(func(c *swarm.ContainerSpec) { c.Sysctls = map[string]string{"vm.swappiness": "1"} }), "--sysctl is not supported"},
		"swarm.ContainerSpec.OomScoreAdj":      {of(func(c *swarm.ContainerSpec) { c.OomScoreAdj = -5 }), "--oom-score-adj below 0 is not supported"},
		"swarm.Privileges.CredentialSpec":      {privileges(swarm.Privileges{CredentialSpec: &swarm.CredentialSpec{File: "x"}}), "--credential-spec is not supported"},
		"swarm.SELinuxContext.User":            {selinux(swarm.SELinuxContext{User: "x"}), "SELinuxContext is not supported"},
		"swarm.SELinuxContext.Role":            {selinux(swarm.SELinuxContext{Role: "x"}), "SELinuxContext is not supported"},
		"swarm.SELinuxContext.Type":            {selinux(swarm.SELinuxContext{Type: "x"}), "SELinuxContext is not supported"},
		"swarm.SELinuxContext.Level":           {selinux(swarm.SELinuxContext{Level: "x"}), "SELinuxContext is not supported"},
		"swarm.SeccompOpts.Profile":            {privileges(swarm.Privileges{Seccomp: &swarm.SeccompOpts{Mode: swarm.SeccompModeCustom, Profile: []byte("{")}}), "it is not valid JSON"},
		"swarm.ConfigReference.Runtime": {of(func(c *swarm.ContainerSpec) {
			c.Configs = []*swarm.ConfigReference{{ConfigName: "c", Runtime: &swarm.ConfigReferenceRuntimeTarget{}}}
		}), "--config c without a file is not supported"},
		"mount.Mount.Type":                            {mounts(mount.Mount{Type: mount.TypeNamedPipe, Source: "/s"}), "--mount target=/m is not supported"},
		"mount.BindOptions.Propagation":               {mounts(mount.Mount{Type: mount.TypeBind, Source: "/", BindOptions: &mount.BindOptions{Propagation: "shared"}}), "bind-propagation is not supported"},
		"mount.Driver.Name":                           {driver(mount.Driver{Name: "far"}), "volume-driver=far is not supported"},
		"mount.Driver.Options":                        {driver(mount.Driver{Options: map[string]string{"type": "nfs"}}), "type=nfs is not supported"},
		"mount.TmpfsOptions.Options":                  {mounts(mount.Mount{Type: mount.TypeTmpfs, TmpfsOptions: &mount.TmpfsOptions{Options: [][]string{{"mpol", "bind"}}}}), `"mpol=bind"`},
		"swarm.ResourceRequirements.MemorySwappiness": {task(func(t *swarm.TaskSpec) { t.Resources = &swarm.ResourceRequirements{MemorySwappiness: &swappiness} }), "--memory-swappiness is not supported"},
		"swarm.Limit.NanoCPUs":                        {limit(swarm.Limit{NanoCPUs: 1}), "--limit-cpu: not enforced on node n1"},
		"swarm.Limit.MemoryBytes":                     {limit(swarm.Limit{MemoryBytes: 1}), "--limit-memory: not enforced on node n1"},
		"swarm.Limit.Pids":                            {limit(swarm.Limit{Pids: 1}), "--limit-pids: not enforced on node n1"},
		"swarm.NetworkAttachmentConfig.DriverOpts": {task(func(t *swarm.TaskSpec) {
			t.Networks = []swarm.NetworkAttachmentConfig{{Target: "n", DriverOpts: map[string]string{"com.docker.network.endpoint.sysctls": "x"}}}
		}), "com.docker.network.endpoint.sysctls is not supported"},
		"swarm.Driver.Name":            {task(func(t *swarm.TaskSpec) { t.LogDriver = &swarm.Driver{Name: "syslog"} }), "--log-driver syslog is not supported"},
		"swarm.Driver.Options":         {task(func(t *swarm.TaskSpec) { t.LogDriver = &swarm.Driver{Options: map[string]string{"tag": "x"}} }), "--log-opt tag is not supported"},
		"swarm.PortConfig.Protocol":    {port(swarm.PortConfig{Protocol: "dccp"}), `protocol "dccp"`},
		"swarm.PortConfig.PublishMode": {port(swarm.PortConfig{PublishMode: "all"}), `mode "all"`},
	}
	for _, name := range dockerfields.Service.Checked() {
		s, ok := samples[name]
		if !ok {
			t.Errorf("%s has no sample", name)
			continue
		}
		spec := swarm.ServiceSpec{TaskTemplate: swarm.TaskSpec{ContainerSpec: &swarm.ContainerSpec{Image: "nginx:1@sha256:" + zeros(64)}}}
		s.edit(&spec)
		if got := answers(&spec); !strings.Contains(got, s.want) {
			t.Errorf("%s: %q, want %q", name, got, s.want)
		}
		delete(samples, name)
	}
	for name := range samples {
		t.Errorf("the table does not say that %s is checked", name)
	}
}

// answers returns the errors and warnings for a new service on a node that enforces no
// limits.
func answers(spec *swarm.ServiceSpec) string {
	ctl := &fakeControl{networks: []*swarmapi.Network{testNetwork("id", "n")}, nodes: []*swarmapi.Node{testNode("n1", "0")}}
	_, warnings, err := fakeHost{}.manager().Service(context.Background(), NewSwarm(context.Background(), ctl), Request{Spec: *spec})
	return fmt.Sprint(err, warnings)
}
