package test

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/builds"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
)

// serviceContext begins a further context that is the image of another service.
const serviceContext = "service:"

// buildImages builds the images of the services that have the key build.
func (r *testRun) buildImages(ctx context.Context) (err error) {
	var images []string
	targets, services := make(builds.Targets), make(map[string]stackfile.Service) // by image
	for _, s := range r.stack.Services {
		if s.Build == nil || services[s.Build.Image].Build != nil {
			continue
		}
		image := s.Build.Image
		services[image] = s
		if r.isLoaded(ctx, image) {
			fmt.Fprintf(r.c.Err, "Using the loaded image %s; to build it instead, run: ovnd test -- ovnd image rm %[1]s\n", image)
			continue
		}
		images, targets[image] = append(images, image), r.buildOptions(s.Build)
	}
	for image, o := range targets {
		if o.Contexts, err = r.furtherContexts(services[image], targets); err != nil {
			return err
		}
		targets[image] = o
	}
	return targets.Each(ctx, images, func(ctx context.Context, image string, o builds.Options) error {
		fmt.Fprintf(r.c.Err, "Building image %s\n", image)
		err := services[image].Build.Err
		if err == nil {
			_, err = builds.Build(ctx, r.docker, r.c, o)
		}
		if err != nil {
			return fmt.Errorf("build service %s: %w", services[image].Spec.Name, err)
		}
		return nil
	})
}

// furtherContexts returns the additional_contexts of a service. Those that name services become targets or images.
func (r *testRun) furtherContexts(s stackfile.Service, targets builds.Targets) (list []string, err error) {
	for name, source := range s.Build.AdditionalContexts {
		if other, ok := strings.CutPrefix(source, serviceContext); ok {
			i := slices.IndexFunc(r.stack.Services, func(s stackfile.Service) bool { return s.Spec.Name == other })
			if i < 0 {
				return nil, fmt.Errorf("build service %s: its context %s is service %s, which does not start: add its --profile", s.Spec.Name, name, other)
			}
			image := r.stack.Services[i].Spec.TaskTemplate.ContainerSpec.Image
			source = "docker-image://" + image
			if _, isBuilt := targets[image]; isBuilt {
				source = builds.TargetContext + image
			}
		}
		list = append(list, name+"="+source)
	}
	return list, nil
}

// isLoaded reports whether the cache has an image of this name that no test has built.
func (r *testRun) isLoaded(ctx context.Context, name string) bool {
	img, err := r.docker.ImageInspect(ctx, name)
	return err == nil && (img.Config == nil || img.Config.Labels[builtLabel] == "")
}

// builtLabel marks the images that a test has built.
const builtLabel = "ovnd.built-by"

func (r *testRun) buildOptions(b *stackfile.Build) builds.Options {
	o := builds.Options{
		Context: b.Context, Inline: b.DockerfileInline, Tags: append([]string{b.Image}, b.Tags...), Target: b.Target, Platforms: []string{b.Platform},
		Labels: []string{builtLabel + "=test"}, SecretValues: b.SecretValues, Hosts: b.ExtraHosts.AsList("="), Network: b.Network,
		NoCache: b.NoCache, NoCacheStages: b.NoCacheFilter, Pull: b.Pull, ShmSize: int64(b.ShmSize), Quiet: true, Egress: r.flags.egress.Text(),
	}
	o.Allow = b.Entitlements
	if o.Network == "host" {
		o.Network = "" // a test keeps off the machine's network, and the default one leads outside too
	}
	if b.DockerfileInline == "" && b.Dockerfile != "" && b.Dockerfile != "Dockerfile" {
		o.File = b.Dockerfile
		if !filepath.IsAbs(o.File) && !strings.Contains(b.Context, "://") {
			o.File = filepath.Join(b.Context, o.File)
		}
	}
	for name, value := range b.Args {
		if value != nil {
			o.Args = append(o.Args, name+"="+*value)
		}
	}
	for name, value := range b.Labels {
		o.Labels = append(o.Labels, name+"="+value)
	}
	for name, u := range b.Ulimits {
		o.Ulimits = append(o.Ulimits, fmt.Sprintf("%s=%d:%d", name, u.Single+u.Soft, u.Single+u.Hard))
	}
	return o
}
