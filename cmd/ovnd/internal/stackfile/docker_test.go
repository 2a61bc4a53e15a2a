//go:build linux

package stackfile

import (
	"context"
	"encoding/json"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/docker/cli/cli/compose/convert"
	dockerloader "github.com/docker/cli/cli/compose/loader"
	dockertypes "github.com/docker/cli/cli/compose/types"
	"github.com/docker/cli/opts"
	"github.com/google/go-cmp/cmp"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	swarmconvert "github.com/moby/moby/v2/daemon/cluster/convert"
)

// TestSameAsDocker compares what we and docker/cli's loader and converter make of stack files. A difference in a
// task's spec would replace the tasks of a stack that an earlier version has deployed. OVND_STACK_FILES is a
// pattern for more files; those that Docker misreads are reported too.
func TestSameAsDocker(t *testing.T) {
	t.Setenv("RELEASE", "blue")
	t.Setenv("FROM_SHELL", "shell")
	t.Setenv("EMPTY_IN_FILE", "shell")
	examples, _ := filepath.Glob("../../../../packaging/stacks/*.yaml") // the pattern is valid
	more, _ := filepath.Glob(os.Getenv("OVND_STACK_FILES"))
	cases := [][]string{{"testdata/all.yaml"}, {"testdata/all.yaml", "testdata/override.yaml"}}
	for _, file := range slices.Concat(examples, more) {
		cases = append(cases, []string{file})
	}
	if len(examples) == 0 {
		t.Fatal("the examples have moved")
	}
	for _, files := range cases {
		t.Run(filepath.Base(files[len(files)-1]), func(t *testing.T) {
			want, err := stackOfDocker(files)
			if err != nil && slices.Contains(more, files[0]) {
				t.Skip("Docker refuses it:", err)
			}
			check(t, err)
			got, _, err := convertFiles(Options{Files: files})
			check(t, err)
			if diff := cmp.Diff(stored(t, want), stored(t, got)); diff != "" {
				t.Errorf("-Docker +ours:\n%s", diff)
			}
		})
	}
}

// stored returns a stack as a manager stores it, by name. It leaves out the differences for which package stack keeps
// the spec that a service has: the order of hosts and mounts, and the spelling of paths.
func stored(t *testing.T, s *Stack) (objects map[string]any) {
	all := make(mapping)
	for _, n := range s.ExternalNetworks {
		all["external network "+n.Name] = true
	}
	for _, n := range s.Networks {
		all["network "+n.Name] = swarmconvert.BasicNetworkCreateToGRPC(n)
	}
	for kind, list := range map[string][]swarm.SecretSpec{"secret ": s.Secrets, "config ": s.Configs} {
		for _, f := range list {
			all[kind+f.Name] = f
		}
	}
	for _, service := range s.Services {
		c := service.Spec.TaskTemplate.ContainerSpec
		slices.Sort(c.Hosts)
		for i, m := range c.Mounts {
			c.Mounts[i].Source, c.Mounts[i].Target = path.Clean(m.Source), path.Clean(m.Target)
		}
		slices.SortFunc(c.Mounts, func(a, b mount.Mount) int { return strings.Compare(a.Target, b.Target) })
		for _, ref := range c.Secrets {
			ref.SecretID = ""
		}
		for _, ref := range c.Configs {
			ref.ConfigID = ""
		}
		spec, err := swarmconvert.ServiceSpecToGRPC(service.Spec)
		check(t, err)
		all["service "+service.Spec.Name] = spec
	}
	text, err := json.Marshal(all)
	check(t, err)
	check(t, json.Unmarshal(text, &objects))
	return objects
}

// stackOfDocker does what Docker's `stack deploy` does before its first request.
func stackOfDocker(files []string) (*Stack, error) {
	dir, _ := filepath.Abs(filepath.Dir(files[0]))
	details := dockertypes.ConfigDetails{WorkingDir: dir, Environment: opts.ConvertKVStringsToMap(os.Environ())}
	for _, file := range files {
		text, _ := os.ReadFile(file) // the parser refuses an empty one
		content, err := dockerloader.ParseYAML(text)
		if err != nil {
			return nil, err
		}
		details.ConfigFiles = append(details.ConfigFiles, dockertypes.ConfigFile{Filename: file, Config: content})
	}
	config, err := dockerloader.Load(details)
	if err != nil {
		return nil, err
	}
	for i, service := range config.Services { // the converter drops these without a word, and we do not
		for _, target := range service.Tmpfs {
			volume := dockertypes.ServiceVolumeConfig{Type: "tmpfs", Target: target, Tmpfs: &dockertypes.ServiceVolumeTmpfs{}}
			config.Services[i].Volumes = append(config.Services[i].Volumes, volume)
		}
	}
	namespace, s := convert.NewNamespace(testStack), new(Stack)
	services, err := convert.Services(context.Background(), namespace, config, anyFiles{})
	if err != nil {
		return nil, err
	}
	for _, spec := range services {
		s.Services = append(s.Services, Service{Spec: spec})
	}
	addNetworksOfDocker(s, config)
	configs, err := convert.Configs(namespace, config.Configs)
	for _, c := range configs {
		s.Configs = append(s.Configs, swarm.SecretSpec{Annotations: c.Annotations, Data: c.Data, Templating: c.Templating})
	}
	if err == nil {
		s.Secrets, err = convert.Secrets(namespace, config.Secrets)
	}
	return s, err
}

func addNetworksOfDocker(s *Stack, config *dockertypes.Config) {
	used := make(map[string]struct{})
	for _, service := range config.Services {
		if len(service.Networks) == 0 {
			used[defaultNetwork] = struct{}{}
		}
		for name := range service.Networks {
			used[name] = struct{}{}
		}
	}
	networks, external := convert.Networks(convert.NewNamespace(testStack), config.Networks, used)
	for _, name := range slices.DeleteFunc(external, func(name string) bool { return name == "host" }) {
		s.ExternalNetworks = append(s.ExternalNetworks, ExternalNetwork{Name: name})
	}
	for name, o := range networks {
		if o.Driver == "" {
			o.Driver = "overlay"
		}
		s.Networks = append(s.Networks, network.CreateRequest{
			Name: name, Driver: o.Driver, Options: o.Options, Labels: o.Labels, IPAM: o.IPAM, Internal: o.Internal, Attachable: o.Attachable,
		})
	}
}

// anyFiles is a swarm that has each secret and config.
type anyFiles struct{ client.APIClient }

func (anyFiles) SecretList(_ context.Context, o client.SecretListOptions) (res client.SecretListResult, _ error) {
	for name := range o.Filters["name"] {
		res.Items = append(res.Items, swarm.Secret{Spec: swarm.SecretSpec{Annotations: swarm.Annotations{Name: name}}})
	}
	return res, nil
}

func (anyFiles) ConfigList(_ context.Context, o client.ConfigListOptions) (res client.ConfigListResult, _ error) {
	for name := range o.Filters["name"] {
		res.Items = append(res.Items, swarm.Config{Spec: swarm.ConfigSpec{Annotations: swarm.Annotations{Name: name}}})
	}
	return res, nil
}
