package compose

import (
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ovnd/ovnd/internal/model/policy"
)

// flattenRules rewrites the rules in a mapping that are written in YAML's own forms, and reports whether it had any.
// The library accepts only texts as labels.
//
//	ovnd.allow: {80: [api, web]}  becomes  ovnd.allow.80: "api, web"
func flattenRules(m *yaml.Node) (changed bool) {
	var flat []*yaml.Node
	for i := 0; i+1 < len(m.Content); i += 2 {
		key, value := m.Content[i], dereference(m.Content[i+1])
		switch {
		case key.Value+"." == policy.LabelPrefix && value.Kind == yaml.MappingNode:
			for j := 0; j+1 < len(value.Content); j += 2 {
				flat = append(flat, textNode(policy.LabelPrefix+value.Content[j].Value), joinSources(value.Content[j+1]))
			}
			changed = true
		case isList(key.Value) && value.Kind == yaml.SequenceNode:
			flat, changed = append(flat, key, joinSources(value)), true
		default:
			flat = append(flat, key, m.Content[i+1])
		}
	}
	m.Content = flat
	return changed
}

// isList reports whether a label's value is a list: of a rule's sources, or of allowed hosts.
func isList(key string) bool {
	return strings.HasPrefix(key, policy.LabelPrefix) || key == policy.LabelEgress
}

// warnRepeatedRules warns of a rule that a list of labels has twice. The library keeps only the last.
func (p *Project) warnRepeatedRules(path string, list *yaml.Node) {
	seen := make(map[string]bool)
	for _, entry := range list.Content {
		key, _, _ := strings.Cut(dereference(entry).Value, "=")
		if seen[key] && isList(key) {
			p.warn("%s:%d: label %s replaces an earlier one: give it once, with commas between its entries", path, entry.Line, key)
		}
		seen[key] = true
	}
}

// joinSources returns a list of texts as one text. It leaves other values for the library to refuse.
func joinSources(list *yaml.Node) *yaml.Node {
	if dereference(list).Kind != yaml.SequenceNode {
		return list
	}
	var sources []string
	for _, entry := range dereference(list).Content {
		if dereference(entry).Kind != yaml.ScalarNode {
			return list
		}
		sources = append(sources, dereference(entry).Value)
	}
	joined := textNode(strings.Join(sources, ", "))
	joined.Anchor = list.Anchor
	return joined
}

func dereference(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

func textNode(text string) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Value: text, Style: yaml.DoubleQuotedStyle}
}
