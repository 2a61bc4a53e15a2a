package node

import (
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/image"
)

// TestMergeHealth: options of a container's health check replace those of its image.
func TestMergeHealth(t *testing.T) {
	img := &image.Image{StartInterval: time.Second, Config: &v1.ConfigFile{Config: v1.Config{
		Cmd: []string{"serve"}, Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "probe"}, Interval: time.Minute, Retries: 3},
	}}}
	c := &container.Config{Healthcheck: &container.HealthConfig{Retries: 9}}
	if err := mergeImageConfig(c, img); err != nil {
		t.Fatal(err)
	}
	if h := c.Healthcheck; len(h.Test) != 2 || h.Interval != time.Minute || h.StartInterval != time.Second || h.Retries != 9 {
		t.Errorf("%+v", h)
	}
}

func TestIneffectiveOptions(t *testing.T) {
	for _, tt := range []struct {
		options container.HostConfig
		want    int
	}{
		{container.HostConfig{CapAdd: []string{"SYS_PTRACE"}}, 0},
		{container.HostConfig{CapAdd: []string{"cap_net_admin"}}, 1},
	} {
		if got := ineffective(&tt.options); len(got) != tt.want {
			t.Errorf("%v: warnings %q, want %d", tt.options.CapAdd, got, tt.want)
		}
	}
}
