package stackfile

import (
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ovnd/ovnd/internal/label"
)

// flattenRules rewrites the rules in a mapping that are written in YAML's own forms. The library accepts only texts
// as labels.
//
//	ovnd.allow: {80: [api, web]}  becomes  ovnd.allow.80: "api, web"
func flattenRules(m mapping) error {
	group := strings.TrimSuffix(label.Allow.Key, ".")
	if rules, ok := m[group].(mapping); ok {
		delete(m, group)
		for _, port := range sortedKeys(rules) {
			if _, exists := m[label.Allow.Key+port]; exists {
				return fmt.Errorf("label %s appears twice: remove one", label.Allow.Key+port)
			}
			m[label.Allow.Key+port] = rules[port]
		}
	}
	for key, value := range m {
		if list, ok := value.([]any); ok && isList(key) {
			m[key] = joinSources(list)
		}
	}
	return nil
}

// isList reports whether a label's value is a list: of a rule's sources, or of allowed hosts.
func isList(key string) bool {
	return strings.HasPrefix(key, label.Allow.Key) || key == label.Egress.Key
}

// checkRepeatedRules refuses a rule that a list of labels has twice. The library would keep only the last.
func checkRepeatedRules(path string, list *yaml.Node) error {
	seen := make(map[string]bool)
	for _, entry := range list.Content {
		key, _, _ := strings.Cut(dereference(entry).Value, "=")
		if seen[key] && isList(key) {
			return fmt.Errorf("%s:%d: label %s appears twice: give it once, with commas between its entries", path, entry.Line, key)
		}
		seen[key] = true
	}
	return nil
}

// joinSources returns a list of texts as one text. It leaves other values for the library to refuse.
func joinSources(list []any) any {
	sources := make([]string, len(list))
	for i, entry := range list {
		switch entry.(type) {
		case mapping, []any, nil:
			return list
		}
		sources[i] = fmt.Sprint(entry)
	}
	return strings.Join(sources, ", ")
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
