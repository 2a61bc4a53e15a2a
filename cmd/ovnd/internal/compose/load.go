package compose

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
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
	// Profiles are the active profiles. Empty: those of COMPOSE_PROFILES.
	Profiles []string
	Dialect  Dialect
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
	dir     string // where relative paths begin

	variables       types.Mapping
	unreadVariables types.Mapping     // those of .env, if that does not count
	places          map[string]string // "FILE:LINE" by the values that have variables
	warnedVariables map[string]bool
	warned          map[string]bool

	model mapping        // the keys that the files have
	typed *types.Project // nil with SkipInterpolation
}

// Load reads and merges files.
func Load(ctx context.Context, o Options) (_ *Project, err error) {
	if len(o.Files) == 0 {
		return nil, errors.New("specify a Compose file (with --compose-file)")
	}
	// The library logs what it takes for obsolete, such as the key "version".
	defer logrus.SetLevel(logrus.GetLevel())
	logrus.SetLevel(logrus.ErrorLevel)

	p := &Project{options: o, places: make(map[string]string), warnedVariables: make(map[string]bool), warned: make(map[string]bool)}
	if p.dir, err = filepath.Abs(filepath.Dir(o.Files[0])); err != nil {
		return nil, err
	}
	if err := p.readVariables(); err != nil {
		return nil, err
	}
	files := make([]types.ConfigFile, len(o.Files))
	for i, path := range o.Files {
		if files[i], err = p.readSource(path, i > 0); err != nil {
			return nil, err
		}
	}
	if p.model, p.typed, err = p.load(ctx, files, false); err != nil {
		return nil, explain(err, files)
	}
	if o.SkipInterpolation {
		return p, nil
	}
	if o.Dialect == Swarm {
		p.applyOverrides(ctx, files[1:])
	}
	return p, p.checkProfiles()
}

func (p *Project) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !p.warned[text] {
		p.warned[text] = true
		p.options.Warn([]string{text})
	}
}

// load merges files. isPartial accepts an override without the files before it.
func (p *Project) load(ctx context.Context, files []types.ConfigFile, isPartial bool) (model mapping, typed *types.Project, err error) {
	defer func() {
		if cause := recover(); cause != nil { // the library merges files before it checks their types
			err = fmt.Errorf("a value has the wrong type: %v", cause)
		}
	}()
	details := types.ConfigDetails{WorkingDir: p.dir, ConfigFiles: files, Environment: p.variables.Clone()}
	configure := func(o *loader.Options) { p.configure(o, isPartial) }
	model, err = loader.LoadModelWithContext(ctx, details, configure)
	if err != nil || p.options.SkipInterpolation {
		return model, nil, err
	}
	if err := p.splitCommands(model); err != nil {
		return nil, nil, err
	}
	typed, err = loader.ModelToProject(model, loader.ToOptions(&details, []func(*loader.Options){configure}), details)
	if err != nil {
		return nil, nil, err
	}
	typed.Name, typed.Environment = details.Environment[consts.ComposeProjectName], p.variables
	typed, err = p.resolveEnvironment(typed)
	return model, typed, err
}

func (p *Project) configure(o *loader.Options, isPartial bool) {
	// The library's defaults and checks are Compose's. Project.Stack has those of a swarm.
	o.SkipNormalization, o.SkipDefaultValues, o.SkipConsistencyCheck = true, true, true
	o.SkipResolveEnvironment = true
	o.SkipValidation = isPartial
	o.SkipInterpolation = p.options.SkipInterpolation
	o.Interpolate.Substitute = p.substitute
	if p.options.Dialect == Swarm {
		o.Interpolate.LookupValue = p.variables.Resolve // without the project's name, which the library adds
	}
	o.Profiles = p.profiles()
	given := loader.NormalizeProjectName(p.variables[consts.ComposeProjectName])
	o.SetProjectName(cmp.Or(given, loader.NormalizeProjectName(filepath.Base(p.dir)), "default"), given != "")
}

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
var unknownKey = regexp.MustCompile(`^validating (.*): (?:(\S*) additional properties '([^']*)'.* not allowed|(\S*)\.([^.]*) false schema)$`)

// explain makes an error of the library name its file. For an unknown key it suggests the key that was meant.
func explain(err error, files []types.ConfigFile) error {
	found := unknownKey.FindStringSubmatch(err.Error())
	if text, namesFile := strings.CutPrefix(err.Error(), "validating "); found == nil && namesFile {
		return errors.New(text)
	}
	if found == nil {
		names := make([]string, len(files))
		for i, file := range files {
			names[i] = file.Filename
		}
		return fmt.Errorf("%s: %w", strings.Join(names, " or "), err)
	}
	var definitions any
	_ = json.Unmarshal([]byte(schema.Schema), &definitions) // the library has just used it
	keys := make(map[string]bool)
	addSchemaKeys(keys, definitions)
	where, key := strings.TrimSuffix(found[1]+": "+found[2]+found[4], ": "), found[3]+found[5]
	delete(keys, key) // it may stand elsewhere
	return fmt.Errorf("%s: there is no key %q%s", where, key, cli.Suggest(key, "", sortedKeys(keys)))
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
