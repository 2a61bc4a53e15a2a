package stackfile

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A Condition says what a service waits for in another one.
type Condition string

// The conditions of depends_on.
const (
	Started   Condition = types.ServiceConditionStarted
	Healthy   Condition = types.ServiceConditionHealthy
	Completed Condition = types.ServiceConditionCompletedSuccessfully
)

// A Dependency is a service of the same stack that has to reach a condition first.
type Dependency struct {
	Service   string
	Condition Condition
	// Optional lets the dependent service start also if this one fails.
	Optional bool
}

// dependsOn returns a service's depends_on. For Compose a link implies an entry.
func (c *converter) dependsOn(s *types.ServiceConfig) types.DependsOnConfig {
	all := make(types.DependsOnConfig)
	if c.isCompose {
		for _, link := range s.Links {
			target, _, _ := strings.Cut(link, ":")
			all[target] = types.ServiceDependency{Condition: types.ServiceConditionStarted, Required: true}
		}
	}
	maps.Copy(all, s.DependsOn)
	if c.options.AsDocker {
		maps.DeleteFunc(all, func(_ string, d types.ServiceDependency) bool { return Condition(d.Condition) == Started })
	}
	return all
}

func (c *converter) dependencies(s *types.ServiceConfig) (list []Dependency, err error) {
	all := c.dependsOn(s)
	for _, key := range sortedKeys(all) {
		_, isActive := c.typed.Services[key]
		inactive, isInactive := c.typed.DisabledServices[key]
		switch {
		case isActive:
			list = append(list, Dependency{c.serviceName(key), Condition(all[key].Condition), !all[key].Required})
		case !all[key].Required:
		case isInactive:
			return nil, fmt.Errorf("it depends on %s, whose profile is not active: add --profile %s", key, inactive.Profiles[0])
		case c.isCompose:
			return nil, fmt.Errorf("it depends on the undefined service %q%s", key, cli.Suggest(key, "", c.typed.ServiceNames()))
		default: // Docker deploys such a file, and the service may be in another stack
			c.ignore(s.Name, "depends_on."+key, "the stack has no such service")
		}
	}
	return list, nil
}

// isAwaitedToEnd reports whether a service waits for the successful end of this one.
func (c *converter) isAwaitedToEnd(key string) bool {
	for _, other := range c.typed.Services {
		if Condition(other.DependsOn[key].Condition) == Completed {
			return true
		}
	}
	return false
}

// checkCycles returns an error that names a cycle of dependencies. It visits each service once: the library's
// check takes exponential time.
func (c *converter) checkCycles() error {
	checked := make(map[string]bool)
	var visit func(path []string, key string) error
	visit = func(path []string, key string) error {
		if i := slices.Index(path, key); i >= 0 {
			return fmt.Errorf("depends_on has a cycle: %s -> %s: remove one of these dependencies", strings.Join(path[i:], " -> "), key)
		}
		if checked[key] {
			return nil
		}
		checked[key] = true
		service := c.typed.Services[key]
		for _, next := range sortedKeys(c.dependsOn(&service)) {
			if err := visit(append(path, key), next); err != nil {
				return err
			}
		}
		return nil
	}
	for _, key := range c.typed.ServiceNames() {
		if err := visit(nil, key); err != nil {
			return err
		}
	}
	return nil
}
