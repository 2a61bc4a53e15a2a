package stackfile

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/tree"
	"github.com/compose-spec/compose-go/v2/types"
	dockertemplate "github.com/docker/cli/cli/compose/template"
)

// A countedLookUp looks variables up within the quota of bytes, so that they cannot double without end.
type countedLookUp struct {
	quotas *quotas
	inner  template.Mapping
	unset  map[string]bool
	err    error // from here on, all values are empty
}

func (q *quotas) newLookUp(inner template.Mapping) *countedLookUp {
	return &countedLookUp{quotas: q, inner: inner, unset: make(map[string]bool)}
}

func (c *countedLookUp) lookUp(name string) (string, bool) {
	value, isSet := c.inner(name)
	if !isSet {
		c.unset[name] = true
	}
	if c.err = c.quotas.bytes.spend(len(value)); c.err != nil {
		return "", true
	}
	return value, isSet
}

// withoutDefault matches an escaped dollar sign, and a variable without a default.
var withoutDefault = regexp.MustCompile(`\$(?:\$|(\w+)|\{(\w+)\})`)

// unsetIn returns the variables that a text has without a default, and that were looked up in vain.
func (c *countedLookUp) unsetIn(text string) (names []string) {
	for _, found := range withoutDefault.FindAllStringSubmatch(text, -1) {
		if name := found[1] + found[2]; c.unset[name] {
			names = append(names, name)
		}
	}
	return names
}

// substitute replaces the variables in a value, and warns of those that are not set. place is "FILE:LINE".
func (p *Project) substitute(place string, path tree.Path, text string, variables types.Mapping) (string, error) {
	if !strings.Contains(text, "$") || p.options.SkipInterpolation {
		return text, nil
	}
	if err := p.quotas.spendVariables(text); err != nil {
		return "", err
	}
	counted := p.quotas.newLookUp(variables.Resolve)
	result, err := template.Substitute(text, counted.lookUp)
	if p.options.Dialect == Swarm {
		result, err = p.compareWithDocker(place, text, counted, result, err)
	}
	if _, isInvalid := errors.AsType[*template.InvalidTemplateError](err); isInvalid {
		err = errors.New(`a "${" does not begin a valid variable: write ${NAME} or ${NAME:-DEFAULT}, or "$$" for a dollar sign`)
	}
	for name := range counted.unset {
		if p.noteUnset(place, name) {
			p.warnedVariables[name] = true // Load refuses it
		}
	}
	for _, name := range counted.unsetIn(text) {
		if p.options.Dialect == Swarm && opensIfEmpty(path) {
			return "", fmt.Errorf("variable %s is not set, and an empty value may leave the service more open: set it, or write ${%[1]s:-} to allow that", name)
		}
		if !p.warnedVariables[name] {
			p.warnedVariables[name] = true
			p.warn(`%s: variable %s is not set, and becomes an empty string: set it, or write "$$" for a dollar sign`, place, name)
		}
	}
	return result, errors.Join(counted.err, err)
}

// opensIfEmpty reports whether a value that lacks a part may open a service: "${BIND}:80:80" listens on all addresses,
// "${UID}:${GID}" is root, and "${DATA}/:/data" mounts the machine.
func opensIfEmpty(path tree.Path) bool {
	parts := path.Parts()
	return len(parts) > 2 && parts[0] == "services" && hasWord("cap_drop network_mode ports security_opt user volumes", parts[2])
}

// A Rereading is a value whose variables Docker's stack commands, and ovnd up to 0.5, replace in another way, such as
// $STAGE-data and ${PASSWORD:-a$$b}. Docker and Own are the first word that differs, and may be a password.
type Rereading struct {
	Place       string // "FILE:LINE"
	Docker, Own string
}

// compareWithDocker takes our reading of a value, and records a Rereading. It returns Docker's reading if we have none.
func (p *Project) compareWithDocker(place, text string, counted *countedLookUp, own string, ownErr error) (string, error) {
	docker, err := dockertemplate.Substitute(text, p.quotas.newLookUp(counted.inner).lookUp)
	if _, isInvalid := errors.AsType[*template.InvalidTemplateError](ownErr); isInvalid && err == nil {
		return docker, nil // a default of several lines
	}
	if err != nil || ownErr != nil || docker == own {
		return own, ownErr
	}
	// A spec has the parts of a command, a mount or a port in fields of their own.
	isSeparator := func(r rune) bool { return strings.ContainsRune(" \t\n\"':=", r) }
	dockerWords, ownWords := strings.FieldsFunc(docker, isSeparator), strings.FieldsFunc(own, isSeparator)
	for len(dockerWords) > 0 && len(ownWords) > 0 && dockerWords[0] == ownWords[0] {
		dockerWords, ownWords = dockerWords[1:], ownWords[1:]
	}
	p.rereadings[Rereading{place, firstWord(dockerWords), firstWord(ownWords)}] = true
	return own, nil
}

func firstWord(words []string) string {
	if len(words) == 0 {
		return ""
	}
	return words[0]
}
