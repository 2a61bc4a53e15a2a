package stackfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
	dockertemplate "github.com/docker/cli/cli/compose/template"
)

// readVariables reads the environment and the file .env of the project's directory. Only [Compose] uses the values
// of that file; [Swarm] warns of them.
func (p *Project) readVariables() error {
	p.variables = types.NewMapping(os.Environ())
	path, inFile := p.abs(".env"), make(types.Mapping)
	switch info, err := os.Stat(path); {
	case err != nil, info.IsDir(): // the file is optional
	case p.options.Dialect == Compose:
		if err := p.readDotEnv(path, inFile, p.variables.Resolve); err != nil {
			return err
		}
		p.variables.Merge(inFile)
	case info.Mode().IsRegular():
		silent := &Project{options: Options{Warn: func([]string) {}}, quotas: newQuotas(), warned: make(map[string]bool)}
		_ = silent.readDotEnv(path, inFile, p.variables.Resolve) // its mistakes do not count either
		p.unreadVariables = inFile
	}
	return nil
}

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
func (p *Project) substitute(place, text string, variables types.Mapping) (string, error) {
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
	for _, name := range sortedKeys(counted.unset) {
		if _, isUnread := p.unreadVariables[name]; isUnread {
			path := filepath.Join(filepath.Dir(p.options.Files[0]), ".env")
			p.warnUnset(place, name, fmt.Sprintf(`: %s has it, but is not read. Export its variables first, as with "set -a; . %s; set +a"`, path, shellPath(path)))
		}
	}
	for _, name := range counted.unsetIn(text) {
		p.warnUnset(place, name, `, and becomes an empty string: set it, or write "$$" for a dollar sign`)
	}
	return result, errors.Join(counted.err, err)
}

func (p *Project) warnUnset(place, name, remedy string) {
	if !p.warnedVariables[name] {
		p.warnedVariables[name] = true
		p.warn("%s: variable %s is not set%s", place, name, remedy)
	}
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

// shellPath returns a path for the shell's ".", which searches PATH for a name without a slash.
func shellPath(path string) string {
	if strings.Contains(path, "/") {
		return path
	}
	return "./" + path
}
