package compose

import (
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v3"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// readSource reads a file, or the standard input for "-". Its content is valid YAML in UTF-8.
func (p *Project) readSource(path string, isOverride bool) (types.ConfigFile, error) {
	data, err := readLimited(path, p.options.Stdin)
	if err != nil {
		return types.ConfigFile{}, err
	}
	if path == "-" {
		path = "standard input"
	}
	text := cli.DecodeText(data)
	documents, text, err := p.parse(path, text)
	if err != nil {
		return types.ConfigFile{}, err
	}
	file, changed := types.ConfigFile{Filename: path, Content: []byte(text)}, false
	for _, document := range documents {
		changed = p.inspect(path, document) || changed
		if isOverride && p.options.Dialect == Swarm {
			changed = markOverrides(document) || changed
		}
	}
	if changed {
		file.Content, err = encodeYAML(documents...)
	}
	return file, err
}

func readLimited(path string, from io.Reader) ([]byte, error) {
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		from = f
	}
	data, err := io.ReadAll(io.LimitReader(from, cli.MaxCheckedFile+1))
	if len(data) > cli.MaxCheckedFile {
		return nil, fmt.Errorf("%s: a stack file has at most %d MiB: is it the right file?", path, cli.MaxCheckedFile>>20)
	}
	return data, err
}

// parse returns the documents of a file that count, as nodes and as text.
func (p *Project) parse(path, text string) (documents []*yaml.Node, _ string, _ error) {
	decoder := yaml.NewDecoder(strings.NewReader(text))
	for {
		document, isFirst := new(yaml.Node), len(documents) == 0
		switch err := decoder.Decode(document); {
		case errors.Is(err, io.EOF) && isFirst:
			return nil, "", fmt.Errorf(`%s is empty: want "services:"`, path)
		case errors.Is(err, io.EOF):
			return documents, text, nil
		case err != nil:
			return nil, "", explainYAML(path, text, err)
		case !isFirst && document.Content[0].Kind == yaml.ScalarNode: // a "---" at the end
			return documents, firstLines(text, document.Line-1), nil
		case !isFirst && p.options.Dialect == Swarm:
			p.warn(`%s:%d: all behind "---" is ignored: make it a file of its own, with another --compose-file`, path, document.Line)
			return documents, firstLines(text, document.Line-1), nil
		}
		if err := document.Decode(new(any)); err != nil { // a key that stands twice, for example
			return nil, "", explainYAML(path, text, err)
		}
		documents = append(documents, document)
	}
}

// inspect goes through a node and all below it. It records the places of variables, warns of values that YAML
// changes, and flattens rules. It reports whether the nodes have to be encoded again, and prepares them for that.
func (p *Project) inspect(path string, n *yaml.Node) (changed bool) {
	if strings.Contains(n.Value, "$") && p.places[n.Value] == "" {
		p.places[n.Value] = fmt.Sprintf("%s:%d", path, n.Line)
	}
	if strings.Contains(n.Value, "\n") {
		n.Style = yaml.DoubleQuotedStyle // the encoder garbles the indentation of blocks
	}
	for i, child := range n.Content {
		changed = p.inspect(path, child) || changed
		if n.Kind == yaml.MappingNode && i%2 == 1 && n.Content[i-1].Value == "environment" {
			p.warnRespelled(path, dereference(child))
		}
	}
	if n.Kind == yaml.SequenceNode {
		p.warnRepeatedRules(path, n)
	}
	if n.Kind == yaml.MappingNode {
		changed = flattenRules(n) || changed
	}
	return changed
}

// warnRespelled warns of variables that are numbers or dates to YAML and so arrive in another spelling, such as
// 1.10 or 0123. No message has a value, which may be a password.
func (p *Project) warnRespelled(path string, variables *yaml.Node) {
	for i := 1; i < len(variables.Content) && variables.Kind == yaml.MappingNode; i += 2 {
		node := variables.Content[i]
		var value any
		isTyped := slices.Contains([]string{"!!int", "!!float", "!!timestamp"}, node.Tag)
		if isTyped && node.Decode(&value) == nil && fmt.Sprint(value) != node.Value {
			p.warn("%s:%d: YAML takes the value of %s for a number or date, and spells it differently: put it in quotes", path, node.Line, variables.Content[i-1].Value)
		}
	}
}

func firstLines(text string, count int) string {
	lines := strings.SplitAfter(text, "\n")
	return strings.Join(lines[:min(count, len(lines))], "")
}

// yamlError matches the errors of the YAML parser, with their line if they have one.
var yamlError = regexp.MustCompile(`(?s)^(?:yaml: )?(?:unmarshal errors:\s+)?(?:line (\d+): )?(.*)$`)

// explainYAML adds the file to a parser's error, and names the common causes.
func explainYAML(path, text string, err error) error {
	found := yamlError.FindStringSubmatch(err.Error())
	line, _ := strconv.Atoi(found[1]) // 0: none
	if err := cli.PasteError(path, text, line); err != nil {
		return err
	}
	message := found[2]
	lines := strings.Split(text, "\n")
	tabbed := slices.IndexFunc(lines, func(l string) bool { return strings.HasPrefix(strings.TrimLeft(l, " "), "\t") })
	blamesTab := strings.Contains(message, "tab character") || tabbed+1 == line
	switch {
	case tabbed >= 0 && blamesTab:
		line, message = tabbed+1, "this line is indented with a tab: YAML needs spaces"
	case strings.Contains(message, "UTF-8"), strings.Contains(message, "control characters"):
		message += ": save the file as UTF-8 text"
	}
	if line == 0 {
		return fmt.Errorf("%s: %s", path, message)
	}
	return fmt.Errorf("%s:%d: %s", path, line, message)
}
