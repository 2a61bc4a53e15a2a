package stackfile

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/schema"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/sirupsen/logrus"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A Dialect decides what a file means where Docker's stack commands and Compose differ.
type Dialect int

const (
	// Swarm is the dialect of `stack deploy`.
	Swarm Dialect = iota
	// Compose is the dialect of `ovnd test`. Its stack is meant for a swarm of its own, on this machine.
	Compose
)

// Options select files, and how they are read.
type Options struct {
	// Files has paths, or "-" for Stdin. Later files override earlier ones.
	Files []string
	Stdin io.Reader
	// EnvFiles add to the variables of the environment in the dialect Swarm. Later files override earlier ones.
	// [os.DevNull] says that the files .env do not count.
	EnvFiles []string
	// Profiles are the active profiles. Empty: those of COMPOSE_PROFILES.
	Profiles []string
	Dialect  Dialect
	// AsDocker ignores the entries of depends_on that have no condition, as Docker's stack commands do.
	AsDocker bool
	// SkipInterpolation leaves variables as they are. Such a project can only be printed.
	SkipInterpolation bool
	// Warn gets each warning once.
	Warn func(warnings []string)
}

// A mapping is a YAML mapping of a file.
type mapping = map[string]any

// A Project is the merged content of some files.
type Project struct {
	options Options
	scope   // of the files of the command line
	name    string
	quotas  *quotas

	unread          []unreadFile
	warnedVariables map[string]bool
	warned          map[string]bool
	rereadings      map[Rereading]bool

	model mapping        // the keys that the files have
	typed *types.Project // nil with SkipInterpolation
}

// Load reads and merges files.
func Load(o Options) (_ *Project, err error) {
	if len(o.Files) == 0 {
		return nil, errors.New("specify a Compose file (with --compose-file)")
	}
	// The library logs what it takes for obsolete.
	defer logrus.SetLevel(logrus.GetLevel())
	logrus.SetLevel(logrus.ErrorLevel)
	defer func() {
		if cause := recover(); cause != nil { // the library merges files before it checks their types
			err = fmt.Errorf("%s: a value has the wrong type: %v", strings.Join(o.Files, " or "), cause)
		}
	}()

	p := &Project{
		options: o, quotas: newQuotas(),
		warnedVariables: make(map[string]bool), warned: make(map[string]bool), rereadings: make(map[Rereading]bool),
	}
	err = p.load()
	return p, cmp.Or(p.checkUnread(), err) // a missing value causes other errors
}

func (p *Project) load() error {
	documents, err := p.readArguments()
	if err != nil {
		return err
	}
	m := &merger{Project: p, isStack: p.options.Dialect == Swarm}
	if p.model, err = m.mergeAll(documents); err != nil || p.options.SkipInterpolation {
		return err
	}
	if err := p.bind(m.layers); err != nil {
		return at(filesOf(documents), err)
	}
	p.noteImplicitVariables()
	return p.checkProfiles()
}

// readArguments reads the files of the command line, and those that they include.
func (p *Project) readArguments() (_ []*document, err error) {
	if p.dir, err = filepath.Abs(filepath.Dir(p.options.Files[0])); err != nil {
		return nil, err
	}
	if err := p.readVariables(); err != nil {
		return nil, err
	}
	var sources []source
	for _, path := range p.options.Files {
		more, err := p.readArgument(path)
		if err != nil {
			return nil, err
		}
		sources = append(sources, more...)
	}
	if err := p.chooseName(sources); err != nil {
		return nil, err
	}
	return p.decodeAll(sources, p.scope, nil)
}

// chooseName sets the name that Compose gives the project. Only images and variables use it.
func (p *Project) chooseName(sources []source) error {
	given := loader.NormalizeProjectName(p.variables[consts.ComposeProjectName])
	p.name = cmp.Or(given, loader.NormalizeProjectName(filepath.Base(p.dir)), "default")
	for _, s := range sources {
		for i := 1; i < len(s.root.Content) && given == ""; i += 2 {
			if s.root.Content[i-1].Value != "name" {
				continue
			}
			place := fmt.Sprint(s.file, ":", s.root.Content[i].Line)
			name, err := p.substitute(place, "name", dereference(s.root.Content[i]).Value, p.variables)
			if err != nil {
				return at(place, err)
			}
			p.name = cmp.Or(name, p.name)
		}
	}
	if p.options.Dialect == Compose {
		p.variables[consts.ComposeProjectName] = p.name
	}
	return nil
}

func (p *Project) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !p.warned[text] {
		p.warned[text] = true
		p.options.Warn([]string{text})
	}
}

// bind makes the typed project of the model. The library's ModelToProject would read files without limits, and take
// variables and labels that begin with "x-" for extensions.
func (p *Project) bind(layers []layer) (err error) {
	if p.options.Dialect == Compose {
		layers = []layer{newLayer(p.model, nil)}
	}
	for _, service := range entriesOf(p.model, "services") {
		delete(service, "environment")
	}
	for _, secret := range entriesOf(p.model, "secrets") {
		if value, ok := secret[types.SecretConfigXValue]; ok {
			secret["content"] = value
		}
	}
	if err := p.splitCommands(p.model); err != nil {
		return err
	}
	typed := &types.Project{WorkingDir: p.dir, Extensions: make(types.Extensions)}
	if err := loader.Transform(p.model, typed); err != nil {
		return err
	}
	for key, value := range p.model {
		if isExtension(key) {
			typed.Extensions[key] = value
		}
	}
	if p.typed, err = typed.WithProfiles(p.profiles()); err != nil {
		return err
	}
	return p.readServiceFiles(layers)
}

func isExtension(key string) bool { return strings.HasPrefix(key, "x-") }

func (p *Project) profiles() []string {
	if len(p.options.Profiles) > 0 {
		return p.options.Profiles
	}
	return strings.Fields(strings.ReplaceAll(p.variables[consts.ComposeProfiles], ",", " "))
}

// checkProfiles refuses a profile of the command line that no service has.
func (p *Project) checkProfiles() error {
	known := slices.Sorted(slices.Values(p.typed.AllServices().GetProfiles()))
	for _, name := range p.options.Profiles {
		if name != "*" && !slices.Contains(known, name) {
			return fmt.Errorf("--profile %s: no service has this profile%s", name, cli.Suggest(name, "", known))
		}
	}
	return nil
}

// unknownKey matches the library's two messages for a key that files do not have. They have no type.
var unknownKey = regexp.MustCompile(`^(?:(\S*) additional properties '([^']*)'.* not allowed|(\S*)\.([^.]*) false schema)$`)

// suggestKey suggests the key that was meant, if an error of the schema is about an unknown one.
func suggestKey(err error) error {
	found := unknownKey.FindStringSubmatch(err.Error())
	if found == nil {
		return err
	}
	var definitions any
	_ = json.Unmarshal([]byte(schema.Schema), &definitions) // the library has just used it
	keys := make(map[string]bool)
	addSchemaKeys(keys, definitions)
	where, key := found[1]+found[3], found[2]+found[4]
	delete(keys, key) // it may stand elsewhere
	err = fmt.Errorf("there is no key %q%s", key, cli.Suggest(key, "", sortedKeys(keys)))
	if where == "" {
		return err
	}
	return at(where, err)
}

// addSchemaKeys adds the keys that a part of a JSON schema defines.
func addSchemaKeys(keys map[string]bool, node any) {
	children, _ := node.([]any)
	if object, ok := node.(mapping); ok {
		properties, _ := object["properties"].(mapping)
		for key := range properties {
			keys[key] = true
		}
		children = slices.Collect(maps.Values(object))
	}
	for _, child := range children {
		addSchemaKeys(keys, child)
	}
}

func sortedKeys[M ~map[string]V, V any](m M) []string { return slices.Sorted(maps.Keys(m)) }

// entriesOf returns those entries of a section that are mappings, sorted by name. The file may not be valid yet.
func entriesOf(content mapping, section string) iter.Seq2[string, mapping] {
	entries, _ := content[section].(mapping)
	return func(yield func(string, mapping) bool) {
		for _, name := range sortedKeys(entries) {
			if entry, ok := entries[name].(mapping); ok && !yield(name, entry) {
				return
			}
		}
	}
}

// mappingAt returns the mapping at a path below another one, or nil.
func mappingAt(m mapping, path ...string) mapping {
	for _, key := range path {
		m, _ = m[key].(mapping)
	}
	return m
}

// valueOf returns what p points to, or the zero value.
func valueOf[T any](p *T) (value T) {
	if p != nil {
		value = *p
	}
	return value
}
