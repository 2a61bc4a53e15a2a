package stackfile

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/override"
	"github.com/compose-spec/compose-go/v2/tree"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// decodeAll decodes sources that are to be merged, and reads all files that they include. parents are the files that
// include these.
func (p *Project) decodeAll(sources []source, in scope, parents []string) (documents []*document, err error) {
	if len(sources) > maxDocuments {
		return nil, fmt.Errorf("%s: at most %d files and documents can be merged: combine some of them", sources[maxDocuments].file, maxDocuments)
	}
	for _, s := range sources {
		d, err := p.decode(s, in)
		if err != nil {
			return nil, err
		}
		entries, err := takeIncludes(d.content)
		if err != nil {
			return nil, at(d.file, err)
		}
		for _, entry := range entries {
			included, err := p.readInclude(d, &entry, append(slices.Clip(parents), d.file))
			if err != nil {
				return nil, err
			}
			if len(included) > 0 {
				d.includes = append(d.includes, included)
			}
		}
		documents = append(documents, d)
	}
	return documents, nil
}

// takeIncludes removes the key include from a file's content, and returns its entries.
func takeIncludes(content mapping) (entries []types.IncludeConfig, err error) {
	list, isList := content["include"].([]any)
	if !isList && content["include"] != nil {
		return nil, errors.New("include must be a list")
	}
	delete(content, "include")
	for i, entry := range list {
		if path, isShort := entry.(string); isShort {
			list[i] = mapping{"path": path}
		}
	}
	if err := loader.Transform(list, &entries); err != nil {
		return nil, at("include", err)
	}
	if slices.ContainsFunc(entries, func(e types.IncludeConfig) bool { return len(e.Path) == 0 }) {
		return nil, errors.New("an entry of include has no path: add one")
	}
	return entries, nil
}

// readInclude reads the files of an entry of include. parents ends with the file that has the entry.
func (p *Project) readInclude(from *document, entry *types.IncludeConfig, parents []string) ([]*document, error) {
	if len(parents) > maxDepth {
		return nil, fmt.Errorf("%s: include is nested more than %d deep: include the files from the first one", from.file, maxDepth)
	}
	var sources []source
	for _, path := range entry.Path {
		path = from.abs(path)
		if name := cli.ShortPath(path); slices.Contains(parents, name) {
			return nil, fmt.Errorf("include has a cycle: %s -> %s: remove one of these entries", strings.Join(parents, " -> "), name)
		}
		more, err := p.readNamed(path)
		if err != nil {
			return nil, at(from.file+": include", err)
		}
		sources = append(sources, more...)
	}
	in, err := p.scopeOf(from, entry)
	if err != nil {
		return nil, at(from.file+": include", err)
	}
	return p.decodeAll(sources, in, parents)
}

// scopeOf returns the scope of included files. Their env files add to the variables of the file that includes them.
func (p *Project) scopeOf(from *document, entry *types.IncludeConfig) (scope, error) {
	if err := p.quotas.separators.spend(len(from.variables)); err != nil {
		return scope{}, err
	}
	in := scope{dir: from.abs(cmp.Or(entry.ProjectDirectory, filepath.Dir(entry.Path[0]))), variables: from.variables.Clone()}
	in.variables[consts.ComposeProjectName] = p.name
	files := entry.EnvFile
	if info, err := os.Stat(in.abs(".env")); len(files) == 0 && err == nil && !info.IsDir() {
		files = []string{in.abs(".env")}
	}
	inFiles := make(types.Mapping)
	for _, path := range files {
		if err := p.readDotEnv(from.abs(path), inFiles, in.variables.Resolve); err != nil {
			return scope{}, err
		}
	}
	in.variables.Merge(inFiles)
	return in, nil
}

func (s scope) abs(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(s.dir, path)
}

// addIncluded adds what a document includes to its content. Its own entries override the included ones.
func (p *Project) addIncluded(d *document) error {
	for _, documents := range d.includes {
		included, err := (&merger{Project: p}).mergeAll(documents)
		if err != nil {
			return err
		}
		for _, section := range []string{"services", "jobs", "volumes", "networks", "secrets", "configs", "models"} {
			if err := d.addSection(section, mappingAt(included, section)); err != nil {
				return at(d.file, err)
			}
		}
	}
	return nil
}

func (d *document) addSection(section string, included mapping) (err error) {
	if len(included) == 0 {
		return nil
	}
	if d.content[section] == nil {
		d.content[section] = make(mapping)
	}
	own := mappingAt(d.content, section)
	if own == nil {
		return fmt.Errorf("%s must be a mapping", section)
	}
	for name, entry := range included {
		if _, exists := own[name]; !exists || reflect.DeepEqual(entry, own[name]) { // two files may include a third
			own[name] = entry
			continue
		}
		d.removeReplaced(mapping{section: mapping{name: entry}})
		if own[name], err = override.MergeYaml(entry, own[name], tree.NewPath(section).Next(name)); err != nil {
			return err
		}
	}
	return nil
}
