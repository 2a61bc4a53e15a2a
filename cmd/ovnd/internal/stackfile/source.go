package stackfile

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A source is one YAML document of a file, as the parser returns it.
type source struct {
	file string // for messages
	root *yaml.Node
}

// readArgument parses a file of the command line, or the standard input for "-". It waits for a pipe without a limit.
func (p *Project) readArgument(path string) (_ []source, err error) {
	var data []byte
	if path == "-" {
		path = "standard input"
		data, err = readLimited(path, p.options.Stdin)
	} else {
		data, err = readPath(path)
	}
	if err != nil {
		return nil, err
	}
	if err := p.quotas.bytes.spend(len(data)); err != nil {
		return nil, at(path, err)
	}
	sources, err := p.parse(path, data, p.options.Dialect == Swarm)
	if err == nil && len(sources) == 0 {
		err = fmt.Errorf(`%s is empty: want "services:"`, path)
	}
	return sources, err
}

// readNamed parses a file of include or extends. It may be empty.
func (p *Project) readNamed(path string) ([]source, error) {
	if err := p.quotas.files.spend(1); err != nil {
		return nil, err
	}
	data, err := p.quotas.readFile(path)
	if err != nil {
		return nil, err
	}
	return p.parse(cli.ShortPath(path), data, false)
}

// parse returns the documents of a file that count.
func (p *Project) parse(file string, data []byte, onlyFirst bool) (sources []source, _ error) {
	text := cli.DecodeText(data)
	if err := p.quotas.spendSeparators(text); err != nil {
		return nil, at(file, err)
	}
	decoder := yaml.NewDecoder(strings.NewReader(text))
	for {
		node, isFirst := new(yaml.Node), len(sources) == 0
		switch err := decoder.Decode(node); {
		case errors.Is(err, io.EOF):
			return sources, nil
		case err != nil:
			return nil, explainYAML(file, text, err)
		case !isFirst && node.Content[0].Kind == yaml.ScalarNode: // a "---" at the end
			return sources, nil
		case !isFirst && onlyFirst:
			return nil, fmt.Errorf(`%s:%d: a stack file has only one document: move everything after "---" to a file of its own, and add another --compose-file`, file, node.Line)
		}
		sources = append(sources, source{file, node.Content[0]})
	}
}

// at adds a place to an error, which may be nil.
func at(place string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", place, err)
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
