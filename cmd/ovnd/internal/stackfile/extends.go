package stackfile

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/override"
	"github.com/compose-spec/compose-go/v2/paths"
	"github.com/compose-spec/compose-go/v2/transform"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// An extender resolves the key extends for the services of one document.
type extender struct {
	*Project
	files map[string][]*document // those that it has read, by path
}

func (p *Project) extendAll(d *document) error {
	e := extender{p, make(map[string][]*document)}
	for name := range entriesOf(d.content, "services") {
		if _, err := e.service(d, name, nil); err != nil {
			return fmt.Errorf("%s: service %s: extends: %w", d.file, name, err)
		}
	}
	return nil
}

// service merges a service of a document with its bases, in place. chain has the services that extend it.
func (e extender) service(d *document, name string, chain []string) (mapping, error) {
	services := mappingAt(d.content, "services")
	if _, exists := services[name]; !exists {
		return nil, fmt.Errorf("%s has no service %q", d.file, name)
	}
	service := mappingAt(services, name)
	if _, extends := service["extends"]; !extends {
		return service, nil
	}
	link := name + " in " + d.file
	if slices.Contains(chain, link) {
		return nil, fmt.Errorf("there is a cycle: %s -> %s: remove one of these keys", strings.Join(chain, " -> "), link)
	}
	if len(chain) > maxDepth {
		return nil, fmt.Errorf("more than %d services extend each other: shorten the chain", maxDepth)
	}
	base, err := e.base(d, service["extends"], append(chain, link))
	if err != nil {
		return nil, err
	}
	d.removeReplaced(mapping{"services": mapping{name: base}})
	delete(service, "extends")
	if service, err = override.ExtendService(base, service); err != nil {
		return nil, err
	}
	services[name] = service
	return service, nil
}

// base returns a copy of the service that the value of extends names.
func (e extender) base(d *document, extends any, chain []string) (mapping, error) {
	long, isLong := extends.(mapping)
	if isLong {
		extends = long["service"]
	}
	name, isName := extends.(string)
	file, isFile := long["file"].(string)
	switch {
	case !isName, !isFile && long["file"] != nil:
		return nil, errors.New("want the name of a service, or the keys service and file")
	case isFile:
		return e.baseInFile(d, d.abs(file), name, chain)
	}
	return e.copyOf(d, name, chain)
}

func (e extender) copyOf(d *document, name string, chain []string) (mapping, error) {
	service, err := e.service(d, name, chain)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(e.quotas.spendCopy(service), e.quotas.spendPorts(service)); err != nil {
		return nil, err
	}
	return clone(service).(mapping), nil
}

// baseInFile returns a service of another file, with absolute paths. It merges the file's documents that have it.
func (e extender) baseInFile(from *document, path, name string, chain []string) (base mapping, err error) {
	documents, err := e.read(path, from.scope)
	if err != nil {
		return nil, err
	}
	for _, d := range documents {
		if _, exists := mappingAt(d.content, "services")[name]; !exists {
			continue
		}
		service, err := e.copyOf(d, name, chain)
		if err != nil {
			return nil, err
		}
		if base != nil {
			d.removeReplaced(mapping{"services": mapping{name: base}})
			if service, err = override.ExtendService(base, service); err != nil {
				return nil, at(d.file, err)
			}
		}
		base = service
	}
	if base == nil {
		return nil, fmt.Errorf("%s has no service %q", cli.ShortPath(path), name)
	}
	content, err := e.prepare(documents[0].file, mapping{"services": mapping{name: base}})
	if err == nil {
		content, err = transform.Canonical(content, e.options.SkipInterpolation)
	}
	if err == nil {
		err = paths.ResolveRelativePaths(content, documents[0].dir, nil)
	}
	return mappingAt(content, "services", name), at(documents[0].file, err)
}

// read returns the documents of a file. They have the variables of the file that extends them.
func (e extender) read(path string, from scope) (documents []*document, err error) {
	if known, ok := e.files[path]; ok {
		return known, nil
	}
	sources, err := e.readNamed(path)
	if err != nil {
		return nil, err
	}
	e.addUnread(filepath.Dir(path))
	for _, s := range sources {
		d, err := e.decode(s, scope{dir: filepath.Dir(path), variables: from.variables})
		if err != nil {
			return nil, err
		}
		documents = append(documents, d)
	}
	e.files[path] = documents
	return documents, nil
}
