package stackfile

import (
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/interpolation"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/override"
	"github.com/compose-spec/compose-go/v2/paths"
	"github.com/compose-spec/compose-go/v2/schema"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/transform"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/compose-spec/compose-go/v2/validation"
)

// A merger merges documents with the steps of compose-go's loader, which itself would open files without limits. It
// leaves out Compose's defaults and its checks across services: Project.Stack has those of a swarm.
type merger struct {
	*Project
	isStack bool // later documents override as in Docker's stack commands

	merged mapping
	layers []layer // only with isStack
}

// mergeAll returns the content of documents of one scope, in the long syntax and with absolute paths.
func (m *merger) mergeAll(documents []*document) (mapping, error) {
	m.merged = make(mapping)
	for _, d := range documents {
		if err := m.addIncluded(d); err != nil {
			return nil, err
		}
		if err := m.extendAll(d); err != nil {
			return nil, err
		}
		if err := m.merge(d); err != nil {
			return nil, at(d.file, err)
		}
	}
	err := validation.Validate(m.merged)
	if err == nil {
		err = paths.ResolveRelativePaths(m.merged, documents[0].dir, nil)
	}
	loader.ResolveEnvironment(m.merged, documents[0].variables)
	return m.merged, at(filesOf(documents), err)
}

// filesOf names the files of which one has an error.
func filesOf(documents []*document) string {
	names := make([]string, len(documents))
	for i, d := range documents {
		names[i] = d.file
	}
	return strings.Join(slices.Compact(names), " or ")
}

func (m *merger) merge(d *document) (err error) {
	if d.content, err = m.prepare(d.file, d.content); err != nil {
		return err
	}
	d.removeReplaced(m.merged)
	if m.isStack {
		m.overrideAsStack(d)
	}
	if m.merged, err = override.Merge(m.merged, d.content); err != nil {
		return err
	}
	if m.merged, err = override.EnforceUnicity(m.merged); err != nil {
		return err
	}
	if err := checkServiceCount(m.merged); err != nil {
		return err
	}
	if err := schema.Validate(m.merged); err != nil {
		return suggestKey(err)
	}
	delete(m.merged, "version")
	if m.merged, err = transform.Canonical(m.merged, m.options.SkipInterpolation); err != nil {
		return err
	}
	m.merged, err = override.EnforceUnicity(loader.OmitEmpty(m.merged)) // ranges of ports may overlap
	return err
}

// prepare removes what only Docker's stack commands accept, and turns texts into the numbers and booleans that they
// stand for.
func (p *Project) prepare(file string, content mapping) (mapping, error) {
	if p.options.Dialect == Swarm {
		p.tolerate(file, content)
	}
	if p.options.SkipInterpolation {
		return content, nil
	}
	casts := *loader.ToOptions(new(types.ConfigDetails), nil).Interpolate
	casts.Substitute = func(text string, _ template.Mapping) (string, error) { return text, nil } // the decoder has done it
	return interpolation.Interpolate(content, casts)
}
