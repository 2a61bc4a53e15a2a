package stackfile

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/tree"
	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v3"
)

// The tags with which a later file removes or replaces a value of the earlier ones.
const (
	tagReset    = "!reset"
	tagOverride = "!override"
)

// A scope is where a file's relative paths begin, and what its variables mean.
type scope struct {
	dir       string
	variables types.Mapping
}

// A document is a source with plain values in place of its aliases and variables.
type document struct {
	scope
	file     string
	content  mapping
	replaced map[tree.Path]bool // the paths with tagReset or tagOverride
	includes [][]*document      // the files of each entry of include
}

// A decoder makes a document. YAML's own decoder knows no quotas, and takes quadratic time for a mapping.
type decoder struct {
	*document
	project *Project
}

func (p *Project) decode(s source, in scope) (*document, error) {
	d := decoder{&document{scope: in, file: s.file, replaced: make(map[tree.Path]bool)}, p}
	if s.root.Kind != yaml.MappingNode {
		return nil, d.at(s.root, errors.New(`the top level is not a mapping: want "services:"`))
	}
	var err error
	if d.content, err = d.mapping(s.root, "", 0); err != nil {
		return nil, err
	}
	for name, service := range entriesOf(d.content, "services") {
		if err := p.quotas.spendPorts(service); err != nil {
			return nil, fmt.Errorf("%s: service %s: %w", s.file, name, err)
		}
	}
	return d.document, at(s.file, checkServiceCount(d.content))
}

func checkServiceCount(content mapping) error {
	if len(mappingAt(content, "services")) > maxServices {
		return fmt.Errorf("a stack has at most %d services: split it", maxServices)
	}
	return nil
}

func (d decoder) place(n *yaml.Node) string { return fmt.Sprint(d.file, ":", n.Line) }

func (d decoder) at(n *yaml.Node, err error) error {
	if err == nil {
		return nil
	}
	return at(d.place(n), err)
}

func (d decoder) value(n *yaml.Node, path tree.Path, depth int) (any, error) {
	if depth > maxDepth {
		return nil, d.at(n, fmt.Errorf("this value is nested more than %d deep: look for an alias that contains itself", maxDepth))
	}
	n = dereference(n)
	quotas := d.project.quotas
	if err := cmp.Or(quotas.values.spend(1), quotas.bytes.spend(len(path)+len(n.Value))); err != nil {
		return nil, d.at(n, err)
	}
	switch {
	case n.Tag == tagReset:
		return nil, nil
	case n.Kind == yaml.MappingNode:
		return d.mapping(n, path, depth)
	case n.Kind == yaml.SequenceNode:
		return d.list(n, path, depth)
	}
	value, err := d.scalar(n, path)
	return value, d.at(n, err)
}

func (d decoder) list(n *yaml.Node, path tree.Path, depth int) ([]any, error) {
	if len(n.Content) > maxListEntries {
		return nil, d.at(n, fmt.Errorf("%s has more than %d entries: shorten it", path, maxListEntries))
	}
	list := make([]any, 0, len(n.Content))
	for _, child := range n.Content {
		value, err := d.value(child, path.Next(tree.PathMatchList), depth+1)
		if err != nil {
			return nil, err
		}
		if dereference(child).Tag != tagReset {
			list = append(list, value)
		}
	}
	return list, checkRepeatedRules(d.file, n)
}

func (d decoder) mapping(n *yaml.Node, path tree.Path, depth int) (mapping, error) {
	m, lines := make(mapping), make(map[string]int)
	var merged *yaml.Node
	for i := 1; i < len(n.Content); i += 2 {
		key, child := dereference(n.Content[i-1]), n.Content[i]
		if key.Kind != yaml.ScalarNode {
			return nil, d.at(key, errors.New(`a key is a list or mapping: put a value that begins with "{" in quotes`))
		}
		if line, isTaken := lines[key.Value]; isTaken {
			return nil, d.at(key, fmt.Errorf("mapping key %q already defined at line %d", key.Value, line))
		}
		lines[key.Value] = key.Line
		if key.Tag == "!!merge" {
			merged = child
			continue
		}
		value, err := d.value(child, path.Next(key.Value), depth+1)
		if err != nil {
			return nil, err
		}
		tag := dereference(child).Tag
		if tag == tagReset || tag == tagOverride {
			d.replaced[path.Next(key.Value)] = true
		}
		if tag != tagReset {
			m[key.Value] = value
		}
	}
	if merged != nil {
		if err := d.addMerged(m, merged, path, depth); err != nil {
			return nil, err
		}
	}
	return m, d.at(n, flattenRules(m))
}

// addMerged adds the entries of the key "<<" that a mapping lacks.
func (d decoder) addMerged(m mapping, n *yaml.Node, path tree.Path, depth int) error {
	parents := []*yaml.Node{n}
	if dereference(n).Kind == yaml.SequenceNode {
		parents = dereference(n).Content
	}
	for _, parent := range parents {
		if dereference(parent).Kind != yaml.MappingNode {
			return d.at(parent, errors.New(`"<<" needs a mapping, or a list of mappings`))
		}
		value, err := d.value(parent, path, depth+1)
		if err != nil {
			return err
		}
		entries, _ := value.(mapping)
		for key, entry := range entries {
			if _, exists := m[key]; !exists {
				m[key] = entry
			}
		}
	}
	return nil
}

func (d decoder) scalar(n *yaml.Node, path tree.Path) (value any, err error) {
	if err := n.Decode(&value); err != nil {
		return nil, err
	}
	text, isText := value.(string)
	if !isText {
		return value, d.checkRespelled(n, path, value)
	}
	return d.project.substitute(d.place(n), path, text, d.variables)
}

// decimalMode matches a number that is meant as an octal mode, or cannot be a decimal one.
var decimalMode = regexp.MustCompile(`^([1-7][0-7]{2,3}|[6-9]\d\d)$`)

// usualModes are the modes that match decimalMode if a tool has written them as decimal numbers.
var usualModes = []int{
	0o400, 0o500, 0o540, 0o544, 0o550, 0o555, 0o640, 0o644, 0o660, 0o664, 0o710, 0o711, 0o770, 0o777,
	0o1700, 0o1733, 0o1750, 0o1755, 0o1770, 0o1775, 0o1777, 0o2775,
}

// checkRespelled looks for values that are numbers or dates to YAML, and so mean something else than they seem to. It
// warns of a variable of 1.10 or 0123, without the value, which may be a password. It refuses a mode of 440.
func (d decoder) checkRespelled(n *yaml.Node, path tree.Path, value any) error {
	parts := path.Parts()
	if parts[0] != "services" || len(parts) < 4 {
		return nil
	}
	isTyped := slices.Contains([]string{"!!int", "!!float", "!!timestamp"}, n.Tag)
	name := tree.Path(path.Last()).String()
	number, _ := value.(int)
	switch section := parts[2]; {
	case section == "environment" && isTyped && fmt.Sprint(value) != n.Value:
		d.project.warn("%s: YAML takes the value of %s for a number or date, which changes its text: put it in quotes", d.place(n), name)
	case name == "mode" && hasWord("secrets configs volumes", section) && decimalMode.MatchString(n.Value) && !slices.Contains(usualModes, number):
		return fmt.Errorf("mode %s is a decimal number, and means %#o: an octal mode begins with 0, as in 0440", n.Value, value)
	}
	return nil
}

// removeReplaced removes the values that the document resets or overrides from earlier content.
func (d *document) removeReplaced(content mapping) {
	for path := range d.replaced {
		removeAt(content, path.Parts())
	}
}

func removeAt(m mapping, path []string) {
	key := tree.Path(path[0]).String()
	if len(path) == 1 {
		delete(m, key)
		return
	}
	switch child := m[key].(type) {
	case mapping:
		removeAt(child, path[1:])
	case []any: // of NAME=VALUE, or of names
		m[key] = slices.DeleteFunc(child, func(entry any) bool {
			text, _ := entry.(string)
			name, _, _ := strings.Cut(text, "=")
			return len(path) == 2 && name == tree.Path(path[1]).String()
		})
	}
}
