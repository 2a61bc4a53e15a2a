package stackfile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/paths"
	"github.com/compose-spec/compose-go/v2/transform"
	"github.com/compose-spec/compose-go/v2/tree"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/docker/cli/pkg/kvfile"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// rawFormat is Compose's name for Docker's format of env files, in which values are literal.
const rawFormat = "raw"

// A layer has the keys environment and env_file of one file's services. Docker's stack commands resolve them for each
// file, and Compose once for all.
type layer struct {
	content  mapping
	replaced map[tree.Path]bool
}

func newLayer(content mapping, replaced map[tree.Path]bool) layer {
	services := make(mapping)
	for name, service := range entriesOf(content, "services") {
		services[name] = pick(service, "environment", "env_file")
	}
	return layer{mapping{"services": services}, replaced}
}

// readServiceFiles gives the active services their variables and the labels of their label files.
func (p *Project) readServiceFiles(layers []layer) error {
	for _, name := range p.typed.ServiceNames() {
		service := p.typed.Services[name]
		service.Environment, service.EnvFiles = make(types.MappingWithEquals), nil
		for _, l := range layers {
			if err := p.addLayer(&service, l); err != nil {
				return at("service "+name, err)
			}
		}
		labels := make(types.Mapping)
		for _, path := range service.LabelFiles {
			if err := p.readDotEnv(path, labels, labels.Resolve); err != nil {
				return at("service "+name+": label_file", err)
			}
		}
		maps.Copy(labels, service.Labels)
		service.Labels = types.Labels(labels)
		p.typed.Services[name] = service
	}
	return nil
}

// addLayer adds the variables of a layer to a service. An empty one replaces no other.
func (p *Project) addLayer(s *types.ServiceConfig, l layer) error {
	keys := mappingAt(l.content, "services", s.Name)
	if len(keys) == 0 {
		return nil
	}
	variables, err := p.variablesOf(s.Name, keys)
	if err != nil {
		return err
	}
	path := tree.NewPath("services").Next(s.Name).Next("environment")
	for _, name := range sortedKeys(variables) {
		isReplaced := l.replaced[path] || l.replaced[path.Next(name)]
		old := s.Environment[name]
		switch {
		case valueOf(variables[name]) != "", isReplaced, old == nil:
			s.Environment[name] = variables[name]
		case *old != "":
			p.warnKept("service " + s.Name + ": a later file's variable " + name)
		}
	}
	return nil
}

// variablesOf returns the variables of a service's keys env_file and environment.
func (p *Project) variablesOf(service string, keys mapping) (types.MappingWithEquals, error) {
	own, err := p.parseEnvironment(service, keys["environment"])
	if err != nil {
		return nil, err
	}
	files, err := p.envFiles(keys["env_file"])
	if err != nil {
		return nil, err
	}
	lookUp := func(name string) (string, bool) {
		if value, isSet := p.variables[name]; isSet {
			return value, true
		}
		if own[name] == nil {
			p.noteUnset("service "+service+": env_file", name)
		}
		return valueOf(own[name]), own[name] != nil
	}
	inFiles := make(types.Mapping)
	for _, file := range files {
		err := p.readEnvFile(file, inFiles, lookUp)
		if isSkipped := errors.Is(err, fs.ErrNotExist) && !bool(file.Required); err != nil && !isSkipped {
			return nil, at("env_file", err)
		}
	}
	all := inFiles.ToMappingWithEquals().OverrideBy(own)
	for name, value := range all { // Docker takes empty values from the environment too
		if outer, isSet := p.variables[name]; isSet && valueOf(value) == "" && p.options.Dialect == Swarm {
			all[name] = &outer
		}
	}
	return all, nil
}

// parseEnvironment reads the value of the key environment. The library's type refuses a name that ends in a blank.
func (p *Project) parseEnvironment(service string, value any) (variables types.MappingWithEquals, err error) {
	list, isList := value.([]any)
	if value != nil && !isList {
		err = variables.DecodeMapstructure(value)
	} else {
		lines := make([]string, len(list))
		for i, entry := range list {
			lines[i] = fmt.Sprint(entry)
		}
		variables = types.NewMappingWithEquals(lines)
	}
	for _, name := range sortedKeys(variables) {
		if strings.TrimSpace(name) != name {
			p.warn(`service %s: the name of variable %q has a blank, so programs do not find it: write NAME=VALUE`, service, name)
		}
	}
	return variables.Resolve(p.variables.Resolve), err
}

// envFiles reads the value of the key env_file.
func (p *Project) envFiles(value any) (files []types.EnvFile, _ error) {
	if value == nil {
		return nil, nil
	}
	content, err := transform.Canonical(mapping{"services": mapping{"s": mapping{"env_file": value}}}, false)
	if err == nil {
		err = paths.ResolveRelativePaths(content, p.dir, nil)
	}
	if err == nil {
		err = loader.Transform(mappingAt(content, "services", "s")["env_file"], &files)
	}
	return files, err
}

func (p *Project) readEnvFile(file types.EnvFile, into types.Mapping, lookUp dotenv.LookupFn) error {
	switch {
	case p.options.Dialect == Swarm:
		return p.readRawEnv(file.Path, into, lookUp, cli.LintEnvFile)
	case file.Format == rawFormat:
		return p.readRawEnv(file.Path, into, lookUp, cli.CheckEnvText)
	case !slices.Contains([]string{"", dotenv.DotEnv}, file.Format):
		return fmt.Errorf("format %q: want raw, or none", file.Format)
	}
	return p.readDotEnv(file.Path, into, lookUp)
}

// An envCheck returns the warnings about an env file, or the reason to refuse it.
type envCheck func(path string, data []byte) ([]string, error)

// readEnvText returns the checked content of an env file.
func (p *Project) readEnvText(path string, check envCheck) ([]byte, error) {
	data, err := p.quotas.readFile(path)
	if err != nil {
		return nil, err
	}
	path = cli.ShortPath(path)
	lines := bytes.Count(data, []byte("\n"))
	if lines > maxEnvLines {
		return nil, fmt.Errorf("%s: an env file has at most %d lines: is it the right file?", path, maxEnvLines)
	}
	// Compose's format lets a variable follow a closing quote on its line.
	if err := p.quotas.separators.spend(max(lines, bytes.Count(data, []byte("="))+bytes.Count(data, []byte(":")))); err != nil {
		return nil, at(path, err)
	}
	warnings, err := check(path, data)
	for _, warning := range warnings {
		p.warn("%s", warning)
	}
	return data, err
}

// readRawEnv adds the variables of a file in Docker's format.
func (p *Project) readRawEnv(path string, into types.Mapping, lookUp dotenv.LookupFn, check envCheck) error {
	data, err := p.readEnvText(path, check)
	if err != nil {
		return err
	}
	lines, err := kvfile.ParseFromReader(bytes.NewReader(data), lookUp)
	maps.Copy(into, types.NewMapping(lines))
	return at(cli.ShortPath(path), err)
}

// readDotEnv adds the variables of a file in Compose's format. Its values may use those of lookUp, and earlier ones.
func (p *Project) readDotEnv(path string, into types.Mapping, lookUp dotenv.LookupFn) error {
	data, err := p.readEnvText(path, cli.CheckEnvText)
	if err != nil {
		return err
	}
	path = cli.ShortPath(path)
	if err := p.quotas.spendVariables(string(data)); err != nil {
		return at(path, err)
	}
	counted := p.quotas.newLookUp(func(name string) (string, bool) {
		if value, isSet := lookUp(name); isSet {
			return value, true
		}
		return into.Resolve(name)
	})
	err = dotenv.ParseWithFormat(bytes.NewReader(data), path, into, counted.lookUp, dotenv.DotEnv)
	if err := cmp.Or(at(path, counted.err), err); err != nil {
		return err
	}
	for i, line := range strings.Split(string(data), "\n") {
		for _, name := range counted.unsetIn(line) {
			if !strings.HasPrefix(strings.TrimSpace(line), "#") {
				p.warn("%s:%d: variable %s is not set, and becomes an empty string: set it, or put the value in single quotes", path, i+1, name)
			}
		}
	}
	return nil
}
