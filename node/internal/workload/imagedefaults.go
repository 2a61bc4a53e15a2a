package workload

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
)

// ApplyImageDefaults sets the options that a container's configuration leaves to its
// image, as Docker does.
func ApplyImageDefaults(c *container.Config, from *image.Image) {
	img := &from.Config.Config
	c.User = cmp.Or(c.User, img.User)
	c.WorkingDir = cmp.Or(c.WorkingDir, img.WorkingDir)
	c.StopSignal = cmp.Or(c.StopSignal, img.StopSignal)
	for name := range img.ExposedPorts {
		port, err := network.ParsePort(name)
		if err != nil {
			continue // of an old tool
		}
		if c.ExposedPorts == nil {
			c.ExposedPorts = network.PortSet{}
		}
		c.ExposedPorts[port] = struct{}{}
	}
	for _, kv := range img.Env {
		name, _, _ := strings.Cut(kv, "=")
		if !slices.ContainsFunc(c.Env, func(own string) bool { n, _, _ := strings.Cut(own, "="); return n == name }) {
			c.Env = append(c.Env, kv)
		}
	}
	labels := maps.Clone(img.Labels)
	if labels == nil {
		labels = map[string]string{}
	}
	maps.Copy(labels, c.Labels)
	c.Labels = labels
	for dir := range img.Volumes {
		if c.Volumes == nil {
			c.Volumes = map[string]struct{}{}
		}
		c.Volumes[dir] = struct{}{}
	}
	if len(c.Entrypoint) == 0 {
		if len(c.Cmd) == 0 {
			c.Cmd = img.Cmd
		}
		if c.Entrypoint == nil {
			c.Entrypoint = img.Entrypoint
		}
	}
	if len(c.Entrypoint) == 1 && c.Entrypoint[0] == "" { // --entrypoint ""
		c.Entrypoint = nil
	}
	mergeHealth(c, img.Healthcheck, from.StartInterval)
}

func mergeHealth(c *container.Config, img *v1.HealthConfig, startInterval time.Duration) {
	if img == nil || len(img.Test) == 0 {
		return
	}
	if c.Healthcheck == nil {
		c.Healthcheck = &container.HealthConfig{}
	}
	h := c.Healthcheck
	if len(h.Test) == 0 {
		h.Test = img.Test
	}
	h.Interval, h.Timeout = cmp.Or(h.Interval, img.Interval), cmp.Or(h.Timeout, img.Timeout)
	h.StartPeriod, h.StartInterval = cmp.Or(h.StartPeriod, img.StartPeriod), cmp.Or(h.StartInterval, startInterval)
	h.Retries = cmp.Or(h.Retries, img.Retries)
}

// withImageDefaults returns the options of a task that its image can supply, completed by the
// image.
func withImageDefaults(spec *model.Task, img *image.Image) *container.Config {
	c := &container.Config{User: spec.User, WorkingDir: spec.Dir, StopSignal: spec.StopSignal, Cmd: spec.Args, Healthcheck: healthConfig(spec.Health)}
	if len(spec.Program) > 0 {
		c.Entrypoint = spec.Program
	}
	ApplyImageDefaults(c, img)
	return c
}

// HealthSpec converts a health check of Docker's API for a task. Nil stays nil.
func HealthSpec(h *container.HealthConfig) *model.HealthConfig {
	if h == nil {
		return nil
	}
	return &model.HealthConfig{
		Test: h.Test, Interval: h.Interval, Timeout: h.Timeout, StartPeriod: h.StartPeriod, StartInterval: h.StartInterval, Retries: h.Retries,
	}
}

// healthConfig is the inverse of HealthSpec.
func healthConfig(h *model.HealthConfig) *container.HealthConfig {
	if h == nil {
		return nil
	}
	return &container.HealthConfig{
		Test: h.Test, Interval: h.Interval, Timeout: h.Timeout, StartPeriod: h.StartPeriod, StartInterval: h.StartInterval, Retries: h.Retries,
	}
}
