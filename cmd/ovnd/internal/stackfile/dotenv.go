package stackfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// Compose reads the file .env beside a project's files, and Docker's stack commands do not. Either choice would
// silently change somebody's stack, so [Swarm] refuses a project whose meaning depends on that file.

// An unreadFile is a file .env whose values do not count.
type unreadFile struct {
	path   string
	names  map[string]bool   // of its variables; nil if it cannot be read, and so may have any
	missed map[string]string // for each of them that the project needs, the first place that does
}

// readVariables reads the environment and the files that add to it.
func (p *Project) readVariables() error {
	p.variables = types.NewMapping(os.Environ())
	files := p.options.EnvFiles
	if info, err := os.Stat(p.abs(".env")); p.options.Dialect == Compose && err == nil && !info.IsDir() {
		files = []string{p.abs(".env")}
	}
	inFiles := make(types.Mapping)
	for _, path := range files {
		if err := p.readDotEnv(path, inFiles, p.variables.Resolve); err != nil {
			return err
		}
	}
	p.variables.Merge(inFiles)
	for _, path := range p.options.Files {
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || path == "/dev/stdin" {
			path = "-" // the working directory stands for that of a pipe
		}
		p.addUnread(filepath.Dir(path))
	}
	return nil
}

// assignment matches a line that sets a variable. It also finds those of a file that Compose would refuse.
var assignment = regexp.MustCompile(`(?:^|[\r\n])[ \t]*(?:export[ \t]+)?([\w.-]+)[ \t]*[=:]`)

// addUnread notes the variables of a directory's file .env, unless the user has decided about that file.
func (p *Project) addUnread(dir string) {
	path := filepath.Join(dir, ".env")
	info, err := os.Stat(path)
	isSame := func(other string) bool {
		otherInfo, err := os.Stat(other)
		return err == nil && os.SameFile(info, otherInfo)
	}
	switch {
	case p.options.Dialect == Compose, p.options.SkipInterpolation, slices.Contains(p.options.EnvFiles, os.DevNull):
	case errors.Is(err, fs.ErrNotExist), err == nil && info.IsDir(), slices.ContainsFunc(p.options.EnvFiles, isSame):
	case slices.ContainsFunc(p.unread, func(f unreadFile) bool { return isSame(f.path) }):
	default:
		f := unreadFile{path: path, missed: make(map[string]string)}
		if err == nil && info.Mode().IsRegular() { // a pipe may never end
			f.names = variableNames(path)
		}
		p.unread = append(p.unread, f)
	}
}

// variableNames returns the variables that an env file sets, or nil if it cannot be read.
func variableNames(path string) map[string]bool {
	data, err := readPath(path)
	if err != nil {
		return nil
	}
	found := assignment.FindAllStringSubmatch(cli.DecodeText(data), maxEnvLines+1)
	if len(found) > maxEnvLines {
		return nil
	}
	names := make(map[string]bool)
	for _, match := range found {
		names[match[1]] = true
	}
	return names
}

// noteUnset records that a place needs a variable that is not set. It reports whether an unread file has it.
func (p *Project) noteUnset(place, name string) bool {
	i := slices.IndexFunc(p.unread, func(f unreadFile) bool { return f.names == nil || f.names[name] })
	if i >= 0 && p.unread[i].missed[name] == "" {
		p.unread[i].missed[name] = place
	}
	return i >= 0
}

// noteImplicitVariables records the unset variables that the project names without a dollar sign.
func (p *Project) noteImplicitVariables() {
	note := func(place, name string) {
		if _, isSet := p.variables[name]; !isSet && name != "" {
			p.noteUnset(place, name)
		}
	}
	for _, key := range p.typed.ServiceNames() {
		for name, value := range p.typed.Services[key].Environment {
			if value == nil {
				note("service "+key, name)
			}
		}
	}
	for key, secret := range p.typed.Secrets {
		if secret.Content == "" {
			note("secret "+key, secret.Environment)
		}
	}
	for key, config := range p.typed.Configs {
		if config.Content == "" {
			note("config "+key, config.Environment)
		}
	}
	if len(p.options.Profiles) == 0 && len(p.typed.DisabledServices) > 0 {
		note("profiles", consts.ComposeProfiles)
	}
}

// checkUnread returns an error if the project needs variables of unread files. It has no values, which may be passwords.
func (p *Project) checkUnread() error {
	var errs []error
	for _, f := range p.unread {
		var lines strings.Builder
		path, has := cli.ShortPath(f.path), "sets"
		if f.names == nil {
			has = "may set"
		}
		for _, name := range sortedKeys(f.missed) {
			fmt.Fprintf(&lines, "%s: variable %s is not set, but %s %s it\n", f.missed[name], name, path, has)
		}
		if len(f.missed) > 0 {
			errs = append(errs, fmt.Errorf("%sTo use that file, add --env-file %s. To ignore it, add --env-file %s", lines.String(), cli.ShellQuote(path), os.DevNull))
		}
	}
	return errors.Join(errs...)
}
