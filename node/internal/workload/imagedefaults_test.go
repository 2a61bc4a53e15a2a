package workload

import (
	"fmt"
	"slices"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
)

// TestMergeHealth: options of a container's health check replace those of its image.
func TestMergeHealth(t *testing.T) {
	img := &image.Image{StartInterval: time.Second, Config: &v1.ConfigFile{Config: v1.Config{
		Cmd: []string{"serve"}, Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "probe"}, Interval: time.Minute, Retries: 3},
	}}}
	c := &container.Config{Healthcheck: &container.HealthConfig{Retries: 9}}
	ApplyImageDefaults(c, img)
	if h := c.Healthcheck; len(h.Test) != 2 || h.Interval != time.Minute || h.StartInterval != time.Second || h.Retries != 9 {
		t.Errorf("%+v", h)
	}
}

// TestImageDefaultsOfServices: the rules of `docker run` hold for a service's tasks too.
func TestImageDefaultsOfServices(t *testing.T) {
	img := &image.Image{Config: &v1.ConfigFile{Config: v1.Config{
		Entrypoint: []string{"/entry"}, Cmd: []string{"serve"}, Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "probe"}, Retries: 3},
	}}}
	for _, tt := range []struct {
		spec model.Task
		want string
	}{
		{model.Task{}, "[/entry serve] [CMD probe] 3"},
		{model.Task{Args: []string{"x"}}, "[/entry x] [CMD probe] 3"},
		{model.Task{Program: []string{"sh"}}, "[sh] [CMD probe] 3"},
		{model.Task{Program: []string{""}, Args: []string{"x"}}, "[x] [CMD probe] 3"},
		{model.Task{Health: &model.HealthConfig{Retries: 9}}, "[/entry serve] [CMD probe] 9"},
		{model.Task{Health: &model.HealthConfig{Test: []string{"NONE"}}}, "[/entry serve] [NONE] 3"},
	} {
		c := withImageDefaults(&tt.spec, img)
		if got := fmt.Sprint(slices.Concat(c.Entrypoint, c.Cmd), c.Healthcheck.Test, c.Healthcheck.Retries); got != tt.want {
			t.Errorf("%q %q: %s, want %s", tt.spec.Program, tt.spec.Args, got, tt.want)
		}
	}
}
