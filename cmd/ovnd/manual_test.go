//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	apitypes "github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/compose"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/metrics"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
)

const module = "github.com/ovnd/ovnd/"

// libraries are the packages that doc.go offers to other programs.
var libraries = []string{"ovnet", "api/client", "api/types", "node", "encap", "crypto", "crypto/aead", "bench/report"}

// TestManualOfRelease fails if a name is gone that the user manual of 0.12 shows. The list explains its format.
func TestManualOfRelease(t *testing.T) {
	present := make(nameSet)
	present.addCommands(newRootCommand(&cli.CLI{}))
	present.addCommands(compose.NewDockerCommand(&cli.CLI{}))
	present.addOptions(t)
	present.addMetrics()
	present.addPackages(t)
	for line := range strings.Lines(testdata(t, "manual-0.12.txt")) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		subject, members, _ := strings.Cut(line, ": ")
		if !present[[2]string{subject}] {
			t.Errorf("gone or changed: %s", subject)
			continue
		}
		for member := range strings.FieldsSeq(members) {
			if !present[[2]string{subject, member}] {
				t.Errorf("gone or changed: %s: %s", subject, member)
			}
		}
	}
}

// A nameSet has subjects, such as a command, and their members, such as its flags.
type nameSet map[[2]string]bool

func (s nameSet) add(subject string, members ...string) {
	s[[2]string{subject}] = true
	for _, member := range members {
		s[[2]string{subject, member}] = true
	}
}

// addCommands adds a tree of commands under all their names.
func (s nameSet) addCommands(root *cobra.Command) {
	var walk func(path string, cmd *cobra.Command)
	walk = func(path string, cmd *cobra.Command) {
		if cmd.Hidden && cmd.DisableFlagParsing { // it only refuses
			return
		}
		s.add(path)
		addFlag := func(f *pflag.Flag) {
			value := ""
			if f.NoOptDefVal == "" {
				value = "="
			}
			s.add(path, "--"+f.Name+value, "-"+f.Shorthand+value)
		}
		cmd.LocalFlags().VisitAll(addFlag)
		cmd.InheritedFlags().VisitAll(addFlag)
		for _, sub := range cmd.Commands() {
			for _, name := range append([]string{sub.Name()}, sub.Aliases...) {
				walk(path+" "+name, sub)
			}
		}
	}
	walk(root.Name(), root)
}

// addOptions adds the flags of `up` that it also reads from config.toml and from the environment.
func (s nameSet) addOptions(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	if err := os.Mkdir(filepath.Dir(startup.ConfigFile()), 0o700); err != nil {
		t.Fatal(err)
	}
	up := cli.Find(newRootCommand(&cli.CLI{}), "up")
	up.InheritedFlags() // adds them to up.Flags
	up.Flags().VisitAll(func(f *pflag.Flag) {
		t.Setenv(model.VariableOf(f.Name), "")
		if err := os.WriteFile(startup.ConfigFile(), []byte(f.Name+" = 1\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, value := startup.Configured(up.Flags(), f.Name); value != "" {
			s.add("config.toml", f.Name)
			s.add("variable of up", model.VariableOf(f.Name))
		}
	})
}

// addMetrics adds the metrics and their labels, as a node serves them that has one of each object.
func (s nameSet) addMetrics() {
	var counters apitypes.Counters
	fill(reflect.ValueOf(&counters).Elem(), 5)
	answer := httptest.NewRecorder()
	metrics.NewHandler(func() apitypes.Counters { return counters }, metrics.Build{}).ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	label := regexp.MustCompile(`(\w+)="`)
	for _, sample := range regexp.MustCompile(`(?m)^(ovnd_\w+)(.*)`).FindAllStringSubmatch(answer.Body.String(), -1) {
		s.add("metric " + sample[1])
		for _, l := range label.FindAllStringSubmatch(sample[2], -1) {
			s.add("metric "+sample[1], l[1])
		}
	}
}

// fill gives each slice and map below v one element, and each pointer, string and float a value. It stops
// after some levels, because the counters of a manager contain those of other nodes.
func fill(v reflect.Value, levels int) {
	if !v.CanSet() || levels == 0 {
		return
	}
	filled := func(t reflect.Type) reflect.Value {
		v := reflect.New(t).Elem()
		fill(v, levels-1)
		return v
	}
	switch v.Kind() {
	case reflect.Struct:
		for _, field := range v.Fields() {
			fill(field, levels)
		}
	case reflect.Pointer:
		v.Set(filled(v.Type().Elem()).Addr())
	case reflect.Slice:
		v.Set(reflect.Append(v, filled(v.Type().Elem())))
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(filled(v.Type().Key()), filled(v.Type().Elem()))
	case reflect.String:
		v.SetString("x")
	case reflect.Float64:
		v.SetFloat(1)
	}
}

// addPackages adds the libraries as the compiler exports them, and the source of the program.
func (s nameSet) addPackages(t *testing.T) {
	args := []string{"list", "-deps", "-export", "-json=ImportPath,Dir,GoFiles,Export", "."}
	for _, path := range libraries {
		args = append(args, module+path)
	}
	files, exports := token.NewFileSet(), make(map[string]string)
	for list := json.NewDecoder(strings.NewReader(gocmd.Run(t, nil, args...))); list.More(); {
		var p struct {
			ImportPath, Dir, Export string
			GoFiles                 []string
		}
		if err := list.Decode(&p); err != nil {
			t.Fatal(err)
		}
		exports[p.ImportPath] = p.Export
		if !strings.HasPrefix(p.ImportPath, module) || strings.HasSuffix(p.ImportPath, "/demo") { // the demo only uses names
			continue
		}
		for _, name := range p.GoFiles {
			file, err := parser.ParseFile(files, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			s.addSource(file)
		}
	}
	compiled := importer.ForCompiler(files, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	for _, path := range libraries {
		p, err := compiled.Import(module + path)
		if err != nil {
			t.Fatal(err)
		}
		s.add("package "+path, p.Scope().Names()...)
		for _, name := range p.Scope().Names() {
			s.addObject(path+"."+name, p.Scope().Lookup(name))
		}
	}
}

// addSource adds the names that only a running node shows: a file's string literals and fields. It asks the check of
// labels on which objects each "ovnd." string has an effect.
func (s nameSet) addSource(file *ast.File) {
	places := map[string]label.Place{"service": label.OnService, "task": label.OnTask, "container": label.OnContainer}
	for node := range ast.Preorder(file) {
		switch node := node.(type) {
		case *ast.Field:
			for _, name := range node.Names {
				s.add("field in "+file.Name.Name, name.Name)
			}
		case *ast.BasicLit:
			text, _ := strconv.Unquote(node.Value)
			if variable, _, ok := strings.Cut(text, "="); ok && !strings.Contains(variable, ".") {
				text = variable
			}
			s.add("string", strings.TrimPrefix(text, "GET "))
			if !strings.HasPrefix(text, "ovnd.") {
				continue
			}
			if strings.HasSuffix(text, ".") {
				text += "80"
			}
			for name, place := range places {
				if label.CheckKeys(place, map[string]string{text: ""}, nil) == nil {
					s.add("label of a "+name, text)
				}
			}
		}
	}
}

// addObject adds the signature of a function, the type of a variable, or the methods and fields of a type.
func (s nameSet) addObject(name string, o types.Object) {
	if !o.Exported() {
		return
	}
	if _, isType := o.(*types.TypeName); !isType {
		s.add(name + " " + typeText(o.Type()))
		return
	}
	for method := range types.NewMethodSet(types.NewPointer(o.Type())).Methods() {
		s.addObject(name+"."+method.Obj().Name(), method.Obj())
	}
	s.addFields(name, o.Type(), nil)
}

// addFields adds the fields of t and of the module's structs below it, and returns the form of t, such as "[]struct".
// So the names of nested types may change. above has the structs that contain t.
func (s nameSet) addFields(path string, t types.Type, above []*types.Struct) (form string) {
	if named, ok := types.Unalias(t).(*types.Named); ok && (named.Obj().Pkg() == nil || !strings.HasPrefix(named.Obj().Pkg().Path(), module)) {
		return typeText(named)
	}
	switch u := t.Underlying().(type) {
	case *types.Pointer:
		return "*" + s.addFields(path, u.Elem(), above)
	case *types.Slice:
		return "[]" + s.addFields(path, u.Elem(), above)
	case *types.Array:
		return "[N]" + s.addFields(path, u.Elem(), above)
	case *types.Map:
		return "map[" + typeText(u.Key().Underlying()) + "]" + s.addFields(path, u.Elem(), above)
	case *types.Struct:
		for i := 0; i < u.NumFields() && !slices.Contains(above, u); i++ {
			f := u.Field(i)
			key, _, _ := strings.Cut(reflect.StructTag(u.Tag(i)).Get("json"), ",")
			switch name := f.Name(); {
			case f.Embedded() && key == "":
				s.addFields(path, f.Type(), append(above, u))
			case f.Exported() && key != "-":
				form := s.addFields(path+"."+name, f.Type(), append(above, u))
				if key != "" && key != name {
					name += "/" + key
				}
				s.add(path, name+"="+strings.ReplaceAll(form, " ", ""))
			}
		}
		return "struct"
	}
	return typeText(t.Underlying())
}

// typeText returns a type in Go's syntax, without the names of parameters.
func typeText(t types.Type) string {
	f, ok := t.(*types.Signature)
	if !ok {
		return types.TypeString(t, (*types.Package).Name)
	}
	list := func(tuple *types.Tuple) string {
		var texts []string
		for v := range tuple.Variables() {
			texts = append(texts, typeText(v.Type()))
		}
		return strings.Join(texts, ", ")
	}
	params := list(f.Params())
	if f.Variadic() {
		params += "..."
	}
	return fmt.Sprintf("func(%s) (%s)", params, list(f.Results()))
}
