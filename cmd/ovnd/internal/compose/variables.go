package compose

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
)

// readVariables reads the environment and the file .env of the project's directory. Only [Compose] uses the values
// of that file; [Swarm] warns of them.
func (p *Project) readVariables() error {
	p.variables = types.NewMapping(os.Environ())
	path := filepath.Join(p.dir, ".env")
	if info, err := os.Stat(path); err != nil || info.IsDir() {
		return nil //nolint:nilerr // the file is optional
	}
	inFile, err := dotenv.GetEnvFromFile(p.variables, []string{path})
	if p.options.Dialect == Swarm {
		p.unreadVariables = inFile
		return nil
	}
	p.variables.Merge(inFile)
	return err
}

// substitute replaces the variables in a value, and warns of those that are not set.
func (p *Project) substitute(text string, lookUp template.Mapping) (string, error) {
	if !strings.Contains(text, "$") {
		return text, nil
	}
	return template.Substitute(text, func(name string) (string, bool) {
		value, isSet := lookUp(name)
		if !isSet && !p.warnedVariables[name] {
			p.warnUnset(name, text)
		}
		return value, isSet
	})
}

// warnUnset warns of a variable in a value, unless it has a default that the user can be taken to want.
func (p *Project) warnUnset(name, text string) {
	_, isUnread := p.unreadVariables[name]
	withoutDefault := regexp.MustCompile(`\$(` + name + `\b|\{` + name + `\})`) // a name has only letters and digits
	var remedy string
	switch {
	case isUnread:
		path := filepath.Join(filepath.Dir(p.options.Files[0]), ".env")
		remedy = fmt.Sprintf(`: %s has it, but is not read. Export its variables first, as with "set -a; . %s; set +a"`, path, shellPath(path))
	case withoutDefault.MatchString(strings.ReplaceAll(text, "$$", "")):
		remedy = `, and becomes an empty string: set it, or write "$$" for a dollar sign`
	default:
		return
	}
	p.warnedVariables[name] = true
	p.warn("%s: variable %s is not set%s", cmp.Or(p.places[text], "an included file"), name, remedy)
}

// shellPath returns a path for the shell's ".", which searches PATH for a name without a slash.
func shellPath(path string) string {
	if strings.Contains(path, "/") {
		return path
	}
	return "./" + path
}
