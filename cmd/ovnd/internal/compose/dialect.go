package compose

import (
	"context"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/docker/cli/pkg/kvfile"
	"github.com/google/shlex"
	"github.com/mattn/go-shellwords"
	"go.yaml.in/yaml/v3"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// This file has the differences between the dialects in reading commands, env files and overrides.

// splitCommands splits the commands that are strings into words.
func (p *Project) splitCommands(model mapping) error {
	services, _ := model["services"].(mapping)
	for _, name := range sortedKeys(services) {
		service, _ := services[name].(mapping)
		for _, key := range []string{"entrypoint", "command"} {
			text, isText := service[key].(string)
			if !isText {
				continue
			}
			path := "services." + name + "." + key
			words, err := p.split(path, text)
			if err != nil {
				return fmt.Errorf("%s: %w: check its quotes, or write it as a list", path, err)
			}
			list := make([]any, len(words))
			for i, word := range words {
				list[i] = word
			}
			service[key] = list
		}
	}
	return nil
}

func (p *Project) split(path, text string) ([]string, error) {
	if p.options.Dialect == Swarm {
		return shlex.Split(text)
	}
	parser := shellwords.NewParser()
	words, err := parser.Parse(text)
	if err == nil && parser.Position >= 0 {
		p.warn(`%s ends at its first ";", "&", "|", "<" or ">", as in Compose: for a shell write sh -c '…'`, path)
	}
	return words, err
}

// rawFormat is Compose's name for Docker's format of env files, in which values are literal.
const rawFormat = "raw"

func init() {
	dotenv.RegisterFormat(rawFormat, func(r io.Reader, path string, into map[string]string, lookUp func(string) (string, bool)) error {
		lines, err := kvfile.ParseFromReader(r, lookUp)
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		maps.Copy(into, types.NewMapping(lines))
		return nil
	})
}

// resolveEnvironment adds the variables of their env files to the services.
func (p *Project) resolveEnvironment(typed *types.Project) (*types.Project, error) {
	if p.options.Dialect == Compose {
		return typed.WithServicesEnvironmentResolved(true)
	}
	for _, name := range typed.ServiceNames() {
		files := typed.Services[name].EnvFiles
		for i := range files {
			files[i].Format = rawFormat
			if err := p.checkEnvFile(files[i].Path); err != nil {
				return nil, err
			}
		}
	}
	typed, err := typed.WithServicesEnvironmentResolved(true)
	if err != nil {
		return nil, err
	}
	for _, service := range typed.Services { // Docker takes empty values from the environment too
		for name, value := range service.Environment {
			if own, isSet := p.variables[name]; isSet && value != nil && *value == "" {
				service.Environment[name] = &own
			}
		}
	}
	return typed, nil
}

func (p *Project) checkEnvFile(path string) error {
	warnings, err := cli.CheckEnvFile(cli.ShortPath(path))
	for _, warning := range warnings {
		p.warn("%s", warning)
	}
	return err
}

// markOverrides tags the networks, volumes, secrets and configs of a later file, so that they replace those of
// earlier files as a whole. It reports whether there are any.
func markOverrides(document *yaml.Node) (changed bool) {
	sections := document.Content[0].Content
	for i := 1; i < len(sections); i += 2 {
		if !slices.Contains([]string{"networks", "volumes", "secrets", "configs"}, sections[i-1].Value) {
			continue
		}
		entries := sections[i].Content
		for j := 1; j < len(entries); j += 2 {
			entry := *dereference(entries[j])
			isPlain := entry.Tag == "!!map" || entry.Tag == "!!null"
			if isPlain && entries[j-1].Tag != "!!merge" {
				entries[j] = &yaml.Node{Kind: yaml.MappingNode, Tag: "!override", Anchor: entries[j].Anchor, Content: entry.Content}
				changed = true
			}
		}
	}
	return changed
}

// applyOverrides lets later files replace those parts of services that they replace in Docker's stack commands.
// Compose merges them.
func (p *Project) applyOverrides(ctx context.Context, files []types.ConfigFile) {
	var overrides []*types.Project
	for _, file := range files {
		// An error means that the file extends a service of another. Only Compose's rules are defined for that.
		if _, typed, err := p.load(ctx, []types.ConfigFile{file}, true); err == nil {
			overrides = append(overrides, typed)
		}
	}
	for name, service := range p.typed.Services {
		later := make([]types.ServiceConfig, 0, len(overrides))
		for _, o := range overrides {
			later = append(later, o.Services[name])
		}
		overrideService(&service, later)
		p.typed.Services[name] = service
	}
}

func overrideService(s *types.ServiceConfig, later []types.ServiceConfig) {
	for _, o := range later {
		for name, value := range o.Environment { // an env file overrides the "environment" of earlier files
			if _, isKept := s.Environment[name]; isKept {
				s.Environment[name] = value
			}
		}
	}
	s.Ports = dropReplaced(s.Ports, later, func(o types.ServiceConfig) []types.ServicePortConfig { return o.Ports }, samePublishedPort)
	s.Secrets = dropReplaced(s.Secrets, later, func(o types.ServiceConfig) []types.ServiceSecretConfig { return o.Secrets },
		func(a, b types.ServiceSecretConfig) bool { return a.Source == b.Source })
	s.Configs = dropReplaced(s.Configs, later, func(o types.ServiceConfig) []types.ServiceConfigObjConfig { return o.Configs },
		func(a, b types.ServiceConfigObjConfig) bool { return a.Source == b.Source })
	for name, network := range s.Networks {
		if network == nil {
			continue
		}
		aliasesOf := func(o types.ServiceConfig) []string { return valueOf(o.Networks[name]).Aliases }
		network.Aliases = dropReplaced(network.Aliases, later, aliasesOf, func(_, _ string) bool { return true })
	}
}

// dropReplaced removes the entries of a merged list that the last file with a similar entry does not have.
func dropReplaced[T any](merged []T, later []types.ServiceConfig, listOf func(types.ServiceConfig) []T, similar func(a, b T) bool) []T {
	return slices.DeleteFunc(merged, func(entry T) bool {
		for _, o := range slices.Backward(later) {
			if slices.ContainsFunc(listOf(o), func(own T) bool { return similar(own, entry) }) {
				return !slices.ContainsFunc(listOf(o), func(own T) bool { return reflect.DeepEqual(own, entry) })
			}
		}
		return false
	})
}

// valueOf returns what p points to, or the zero value.
func valueOf[T any](p *T) (value T) {
	if p != nil {
		value = *p
	}
	return value
}
