package stackfile

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/docker/cli/cli/compose/convert"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A Stack is what a swarm needs to run a project. All names are those in the swarm, and all lists are sorted.
type Stack struct {
	Name    string
	Dialect Dialect
	// Dir is the directory of the first file.
	Dir string

	Networks []network.CreateRequest
	// ExternalNetworks have to exist.
	ExternalNetworks []ExternalNetwork
	// Secrets and Configs lack the external ones. A config's fields are a subset of a secret's.
	Secrets, Configs []swarm.SecretSpec
	Services         []Service
	// Inactive are the services whose profiles are not active.
	Inactive []string
	// Rereadings are the values whose variables Docker's stack commands replace in another way.
	Rereadings []Rereading
}

// An ExternalNetwork is a network that the stack does not create, with the protection that the files ascribe to it.
type ExternalNetwork struct {
	Name                string
	Internal, Encrypted bool
}

// A Service is a service of a [Stack].
type Service struct {
	// Spec refers to secrets and configs by name, without their IDs.
	Spec      swarm.ServiceSpec
	DependsOn []Dependency
	// BindDirs are the sources of bind mounts that are to be created if they are missing.
	BindDirs []string
	// NeverPull means that the image must not come from a registry.
	NeverPull bool `json:",omitempty"`
	// Build is nil unless the image is built, and so must not come from a registry.
	Build *Build `json:",omitempty"`
}

// A converter makes a stack of a project.
type converter struct {
	*Project
	stack     *Stack
	isCompose bool
	ignored   map[ignoredKey][]string // the services or networks that have each key

	closedNetworks []string // the keys of the networks that stand for network_mode: none

	usedNetworks, usedSecrets, usedConfigs map[string]bool // by their keys in the files
}

// Stack converts the project. It reads the files of secrets and configs.
func (p *Project) Stack(name string) (*Stack, error) {
	if strings.Trim(name, " \t\r\n\"'") == "" {
		return nil, fmt.Errorf("invalid stack name: %q", name)
	}
	c := &converter{
		Project: p, stack: &Stack{Name: name, Dialect: p.options.Dialect, Dir: p.dir},
		isCompose: p.options.Dialect == Compose, ignored: make(map[ignoredKey][]string),
		usedNetworks: make(map[string]bool), usedSecrets: make(map[string]bool), usedConfigs: make(map[string]bool),
	}
	var errs []error
	for _, key := range p.typed.ServiceNames() {
		service, err := c.service(p.typed.Services[key])
		if err != nil {
			errs = append(errs, fmt.Errorf("service %s: %w", key, err))
		}
		c.stack.Services = append(c.stack.Services, service)
	}
	for _, key := range sortedKeys(p.typed.DisabledServices) {
		c.stack.Inactive = append(c.stack.Inactive, c.serviceName(key))
	}
	if err := errors.Join(append(errs, c.checkCycles(), c.addNetworks(), c.addFiles())...); err != nil {
		return nil, err
	}
	c.warnIgnored()
	c.stack.Rereadings = slices.SortedFunc(maps.Keys(p.rereadings), func(a, b Rereading) int { return cmp.Compare(a.Place, b.Place) })
	return c.stack, nil
}

// scoped returns the name in the swarm of a network, volume, secret or config.
func (c *converter) scoped(key, name string, external types.External) string {
	if external {
		return cmp.Or(name, key)
	}
	return cmp.Or(name, c.stack.Name+"_"+key)
}

// serviceName returns the name of a service in the swarm. In a swarm of its own it needs no prefix, so that all
// commands take the name that the file has.
func (c *converter) serviceName(key string) string {
	key = strings.ReplaceAll(key, ".", "-") // a dot would begin the number of a task
	if c.isCompose {
		return key
	}
	return c.stack.Name + "_" + key
}

// labels returns a copy of labels with that of the stack.
func (c *converter) labels(labels map[string]string) map[string]string {
	return convert.AddStackLabel(convert.NewNamespace(c.stack.Name), maps.Clone(labels))
}

// undefined returns the error for a reference to a network, volume, secret or config that the files lack.
func undefined[M ~map[string]V, V any](kind, key string, defined M) error {
	return fmt.Errorf(`undefined %s %q: add it to "%ss:" of the stack file%s`, kind, key, kind, cli.Suggest(key, "", sortedKeys(defined)))
}
