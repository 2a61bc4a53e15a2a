package stackfile

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// YAML returns the merged file. It goes by JSON to get plain values, because the library's own YAML changes
// texts of several lines.
func (p *Project) YAML() ([]byte, error) {
	encoded, err := json.Marshal(p.model)
	if p.typed != nil {
		encoded, err = p.typed.MarshalJSON()
	}
	if err != nil {
		return nil, err
	}
	var content mapping
	decoder := json.NewDecoder(bytes.NewReader(encoded)) // YAML's takes quadratic time for a mapping
	decoder.UseNumber()
	if err := decoder.Decode(&content); err != nil {
		return nil, err
	}
	delete(content, "name") // the command names the stack
	if p.options.AsDocker {
		unquotePorts(content)
	}
	return encodeYAML(tidy(content))
}

// unquotePorts writes published ports as numbers, because Docker's CLI refuses a text there.
func unquotePorts(content mapping) {
	services, _ := content["services"].(mapping)
	for _, value := range services {
		service, _ := value.(mapping)
		ports, _ := service["ports"].([]any)
		for _, entry := range ports {
			port, _ := entry.(mapping)
			if number, err := strconv.Atoi(fmt.Sprint(port["published"])); err == nil {
				port["published"] = number
			}
		}
	}
}

// tidy removes the keys that the library's JSON has even if a file does not, and quotes texts of several lines.
func tidy(value any) any {
	switch v := value.(type) {
	case mapping:
		for key, entry := range v {
			inner, isMapping := entry.(mapping)
			v[key] = tidy(entry)
			isEmpty := isMapping && len(inner) == 0
			switch {
			case entry == nil && key == "command", entry == nil && key == "entrypoint":
				delete(v, key)
			case isEmpty && key == "ipam", isEmpty && key == "placement", isEmpty && key == "resources":
				delete(v, key)
			}
		}
	case []any:
		for i, entry := range v {
			v[i] = tidy(entry)
		}
	case json.Number:
		return &yaml.Node{Kind: yaml.ScalarNode, Value: v.String()}
	case string:
		if strings.Contains(v, "\n") {
			return textNode(v)
		}
	}
	return value
}

func encodeYAML(content any) ([]byte, error) {
	var text bytes.Buffer
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	if err := encoder.Encode(content); err != nil {
		return nil, err
	}
	err := encoder.Close()
	return text.Bytes(), err
}
