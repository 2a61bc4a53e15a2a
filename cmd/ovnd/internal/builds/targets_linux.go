package builds

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"
)

// TargetContext begins the source of a further context that is the image of another target.
const TargetContext = "target:"

// Targets are builds by name. One that is a context of another has at least one tag.
type Targets map[string]Options

// Each calls build for the named targets and for those that they take as contexts, side by side. A target gets its turn
// after its contexts, which its options then name as images. The first error ends all calls.
func (t Targets) Each(ctx context.Context, names []string, build func(ctx context.Context, name string, o Options) error) error {
	group, ctx := errgroup.WithContext(ctx)
	p := &plan{targets: t, runs: make(map[string]func() error), build: func(name string, o Options) error { return build(ctx, name, o) }}
	for _, name := range names {
		if err := p.add(name, nil); err != nil {
			return err
		}
	}
	for _, run := range p.runs {
		group.Go(run)
	}
	return group.Wait()
}

// A plan has a function for each target, which builds it once.
type plan struct {
	targets Targets
	runs    map[string]func() error
	build   func(name string, o Options) error
}

// add adds a target and its contexts. path has the targets that wait for it.
func (p *plan) add(name string, path []string) error {
	o, exists := p.targets[name]
	switch {
	case !exists, len(path) > 0 && len(o.Tags) == 0:
		return fmt.Errorf("there is no image to build for %s", name)
	case slices.Contains(path, name):
		return fmt.Errorf("the builds of %s use each other as contexts, which is a cycle", strings.Join(path, " and "))
	case p.runs[name] != nil:
		return nil
	}
	var first []func() error
	o.Contexts = slices.Clone(o.Contexts)
	for i, named := range o.Contexts {
		key, source, _ := strings.Cut(named, "=")
		if other, ok := strings.CutPrefix(source, TargetContext); ok {
			if err := p.add(other, append(path, name)); err != nil {
				return err
			}
			first = append(first, p.runs[other])
			o.Contexts[i] = key + "=docker-image://" + p.targets[other].Tags[0]
		}
	}
	p.runs[name] = sync.OnceValue(func() error {
		for _, run := range first {
			if err := run(); err != nil {
				return err
			}
		}
		return p.build(name, o)
	})
	return nil
}
