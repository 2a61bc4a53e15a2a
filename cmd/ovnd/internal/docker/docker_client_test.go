//go:build linux

package docker

import (
	"bytes"
	"io"
	"reflect"
	"testing"

	"github.com/moby/moby/api/types/swarm"
)

func TestServiceUpdateImage(t *testing.T) {
	host := func(args ...string) *swarm.ContainerSpec {
		return &swarm.ContainerSpec{Image: "host:latest", Args: args}
	}
	tests := []struct {
		name      string
		old, spec *swarm.ContainerSpec
		want      []string
	}{
		{"another program, the same arguments", host("/a", "x"), &swarm.ContainerSpec{Image: "/b", Args: []string{"/a", "x"}}, []string{"/b", "x"}},
		{"another program, other arguments", host("/a", "x"), &swarm.ContainerSpec{Image: "/b", Args: []string{"y"}}, []string{"/b", "y"}},
		{"a program in an image's place", &swarm.ContainerSpec{Image: "nginx", Args: []string{"x"}}, &swarm.ContainerSpec{Image: "/b", Args: []string{"x"}}, []string{"/b", "x"}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			programImage(tt.spec, tt.old)
			if tt.spec.Image != "host" || !reflect.DeepEqual(tt.spec.Args, tt.want) {
				t.Errorf("%s %q, want host %q", tt.spec.Image, tt.spec.Args, tt.want)
			}
		})
	}
}

func TestProgressNamesOvnd(t *testing.T) {
	var out bytes.Buffer
	if _, err := io.WriteString(toOvndWriter{&out}, "Use `docker service ps x` to check progress.\n"); err != nil {
		t.Fatal(err)
	}
	if out.String() != "Use `ovnd service ps x` to check progress.\n" {
		t.Errorf("%q", &out)
	}
}
