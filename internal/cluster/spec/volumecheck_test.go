package spec

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// nodeVolumes has each node's volumes as words. "NAME:tmpfs" has options, "down" makes the node silent, and "+NAME" is
// a label of the node.
type nodeVolumes map[string]string

func (f nodeVolumes) FindVolumes(_ context.Context, ids []string, q model.VolumeQuery) map[string]model.VolumeAnswer {
	answers := make(map[string]model.VolumeAnswer)
	for _, id := range ids {
		var a model.VolumeAnswer
		for word := range strings.FieldsSeq(f[id]) {
			if name, kind, _ := strings.Cut(word, ":"); word == "down" {
				a.Err = errors.New("it is down")
			} else if q.Wants(name) {
				a.Volumes = append(a.Volumes, model.NodeVolume{Name: name, Options: map[string]string{"type": kind}})
			}
		}
		answers[id] = a
	}
	return answers
}

func (f nodeVolumes) nodes() (nodes []*swarmapi.Node, _ error) {
	for _, id := range []string{"n1", "n2"} {
		n := &swarmapi.Node{ID: id, Description: &swarmapi.NodeDescription{Hostname: id, Platform: &swarmapi.Platform{}}}
		if _, name, ok := strings.Cut(f[id], "+"); ok {
			n.Spec.Annotations.Labels = map[string]string{LabelVolumePrefix + name: ""}
		}
		nodes = append(nodes, n)
	}
	return nodes, nil
}

// serviceWithVolume reads "KIND SOURCE [REPLICAS|global|CONSTRAINT]". The kinds are those of a stack file, and "named"
// for a mount of `service create`.
func serviceWithVolume(text string) *swarmapi.ServiceSpec {
	words, ofStack := append(strings.Fields(text), "1"), map[string]string{stackLabel: "s"}
	m := swarmapi.Mount{Type: swarmapi.MountTypeVolume, Source: words[1], Target: "/data"}
	m.VolumeOptions = map[string]*swarmapi.Mount_VolumeOptions{
		"external": {}, "plain": {Labels: ofStack}, "tmpfs": {Labels: ofStack, DriverConfig: &swarmapi.Driver{Options: map[string]string{"type": "tmpfs"}}},
	}[words[0]]
	replicated := &swarmapi.ReplicatedService{Replicas: 1}
	s := &swarmapi.ServiceSpec{Annotations: swarmapi.Annotations{Name: "db", Labels: ofStack}, Mode: &swarmapi.ServiceSpec_Replicated{Replicated: replicated}}
	s.Task.Runtime = &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Mounts: []swarmapi.Mount{m}}}
	if words[2] == "global" {
		s.Mode = &swarmapi.ServiceSpec_Global{Global: &swarmapi.GlobalService{}}
	} else if _, err := fmt.Sscan(words[2], &replicated.Replicas); err != nil {
		s.Task.Placement = &swarmapi.Placement{Constraints: words[2:3]}
	}
	return s
}

func TestCheckVolumes(t *testing.T) {
	for _, c := range []struct {
		service, current, n1, n2 string
		update                   bool // by `service update`, and not by a file
		want                     string
	}{
		{service: "plain data", n2: "data"},
		{service: "plain data", n2: "data:tmpfs", want: "refused: volume data has the options type=tmpfs on node n2, but the service asks for no options"},
		{service: "plain data node.hostname==n1", n2: "data:tmpfs"},
		{service: "tmpfs data", n1: "data", want: "refused: volume data has no options on node n1"},
		{service: "plain data-{{.Task.Slot}} 2", n1: "data-2:tmpfs", want: "refused: volume data-2 has"},
		{service: "named data", n1: "data:tmpfs"},
		{service: "external data", n1: "data:tmpfs"},
		{service: "plain data", current: "plain data", n1: "data:tmpfs", want: "refused: volume data has"},
		{service: "plain data 2", current: "plain data", n1: "data:tmpfs", update: true},
		{service: "plain data", current: "tmpfs data", n1: "data:tmpfs", update: true, want: "refused: volume data has"},
		{service: "plain data", current: "tmpfs data", n2: "down", want: "refused: the options of volume data change, but node n2"},
		{service: "plain data", current: "plain data", n2: "down"},

		{service: "external data", want: "refused: volume data is external, but no node"},
		{service: "external data", n2: "data"},
		{service: "external data node.hostname==n1", n2: "data", want: "refused: volume data is external, but no node"},
		{service: "external data 2", n2: "data", want: "warned: external volume data is missing on node n1"},
		{service: "external data global", n2: "data", want: "refused: volume data is external, and each node"},
		{service: "external data global", n1: "data", n2: "down"},
		{service: "external data-{{.Node.Hostname}}", n1: "data-n1", want: "refused: volume data-n2 is external, and each node"},
		{service: "external data-{{.Task.Slot}} 2", n1: "data-1", n2: "data-2"},
		{service: "external data-{{.Task.Slot}} 3", n1: "data-1", n2: "data-2", want: "refused: volume data-3 is external"},
		{service: "external data-{{.Task.ID}}"},
		{service: "external data", n2: "down", want: "refused: volume data is external, but missing on node n1, and node n2 cannot be asked"},
		{service: "external data", n2: "down +data"},
		{service: "external data", n2: "+data", want: "refused: volume data is external, but no node"},
		{service: "external data node.hostname==n2", n2: "down", want: "warned: external volume data is not checked"},
		{service: "external data", current: "external data", n2: "down", want: "warned: external volume data is not checked"},
		{service: "plain data-{{.Task.Slot}} 5000", want: "warned: service db has more than 1000 volumes"},
	} {
		nodes, req := nodeVolumes{"n1": c.n1, "n2": c.n2}, Request{FromFile: !c.update}
		if c.current != "" {
			req.Current = &swarmapi.Service{Spec: *serviceWithVolume(c.current)}
		}
		warnings, err := (&Manager{Volumes: nodes}).checkVolumes(t.Context(), &Swarm{Nodes: nodes.nodes}, serviceWithVolume(c.service), req)
		var got string
		if err != nil {
			got = "refused: " + err.Error()
		} else if len(warnings) > 0 {
			got = "warned: " + warnings[0]
		}
		if !strings.HasPrefix(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestServicesClaimVolumes(t *testing.T) {
	volumes := []string{"data", "data-7", "data-n1", "db-logs"}
	for service, want := range map[string]string{
		"plain data 0":                        "data",
		"plain data-{{.Task.Slot}} 0":         "data-7",
		"plain data-{{.Task.Slot}} global":    "data-7 data-n1",
		"plain data-{{.Node.Hostname}}":       "data-7 data-n1",
		"plain {{.Service.Name}}-logs":        "db-logs",
		"plain data{{if(.Node.ID)}}-7{{end}}": "data data-7 data-n1",
		"plain data-{{.Task.ID}}":             "",
	} {
		claims := model.VolumeClaims{"db": VolumePatterns(serviceWithVolume(service))}
		got := slices.DeleteFunc(slices.Clone(volumes), func(name string) bool { return len(claims.Services(name)) == 0 })
		if strings.Join(got, " ") != want {
			t.Errorf("%s claims %q, want %q", service, got, want)
		}
	}
}

func TestServicesClaimVolumesOfSlots(t *testing.T) {
	const image, earlier = "pg@sha256:0123456789abcdef", "pg@sha256:fedcba9876543210"
	s := serviceWithVolume("plain data 0")
	s.Task.GetContainer().Image = image
	claims := model.VolumeClaims{"db": VolumePatterns(s)}
	for prefix, want := range map[string]int{
		model.SlotVolumePrefix("db", 12, image): 1, model.SlotVolumePrefix("db", 1, earlier): 0, model.SlotVolumePrefix("db2", 1, image): 0,
	} {
		if got := claims.Services(prefix + "cafe"); len(got) != want {
			t.Errorf("%s is claimed by %q", prefix, got)
		}
	}
}
