package trial

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/builds"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/compose"
)

// serviceContext begins a further context that is the image of another service.
const serviceContext = "service:"

// buildImages builds the images of the services that have the key build.
func (r *testRun) buildImages(ctx context.Context) error {
	visited := make(map[string]bool) // images
	for _, s := range r.stack.Services {
		if err := r.buildImage(ctx, s, visited); err != nil {
			return err
		}
	}
	return nil
}

// buildImage builds a service's image, after those that it takes as contexts.
func (r *testRun) buildImage(ctx context.Context, s compose.Service, visited map[string]bool) error {
	b := s.Build
	if b == nil || visited[b.Image] {
		return nil
	}
	visited[b.Image] = true
	if r.isLoaded(ctx, b.Image) {
		fmt.Fprintf(r.c.Err, "Using the loaded image %s; to build it instead, run: ovnd test -- ovnd image rm %[1]s\n", b.Image)
		return nil
	}
	o := r.buildOptions(b)
	for name, source := range b.AdditionalContexts {
		if other, ok := strings.CutPrefix(source, serviceContext); ok {
			i := slices.IndexFunc(r.stack.Services, func(s compose.Service) bool { return s.Spec.Name == other })
			if i < 0 {
				return fmt.Errorf("build service %s: its context %s is service %s, which does not start: add its --profile", s.Spec.Name, name, other)
			}
			if err := r.buildImage(ctx, r.stack.Services[i], visited); err != nil {
				return err
			}
			source = "docker-image://" + r.stack.Services[i].Spec.TaskTemplate.ContainerSpec.Image
		}
		o.Contexts = append(o.Contexts, name+"="+source)
	}
	fmt.Fprintf(r.c.Err, "Building image %s\n", b.Image)
	err := b.Err
	if err == nil {
		_, err = builds.Build(ctx, r.docker, r.c, o)
	}
	if err != nil {
		return fmt.Errorf("build service %s: %w", s.Spec.Name, err)
	}
	return nil
}

// isLoaded reports whether the cache has an image of this name that no test has built.
func (r *testRun) isLoaded(ctx context.Context, name string) bool {
	img, err := r.docker.ImageInspect(ctx, name)
	return err == nil && (img.Config == nil || img.Config.Labels[builtLabel] == "")
}

// builtLabel marks the images that a test has built.
const builtLabel = "ovnd.built-by"

func (r *testRun) buildOptions(b *compose.Build) builds.Options {
	o := builds.Options{
		Context: b.Context, Inline: b.DockerfileInline, Tags: append([]string{b.Image}, b.Tags...), Target: b.Target, Platform: b.Platform,
		Labels: []string{builtLabel + "=test"}, SecretValues: b.SecretValues, Hosts: b.ExtraHosts.AsList("="), Network: b.Network,
		NoCache: b.NoCache, NoCacheStages: b.NoCacheFilter, Pull: b.Pull, ShmSize: int64(b.ShmSize), Quiet: true, Egress: r.flags.egress.Text(),
	}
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
