// Package libsource lets tests compare what ovnd assumes about a library with the library's source, where the compiler
// cannot. docs/contributing/libraries.md lists these places.
package libsource

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/printer"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/gocmd"
)

// A Source has the declarations of some packages, by their names for the linker: PACKAGE.NAME or PACKAGE.(*TYPE).NAME.
type Source struct {
	t          *testing.T
	signatures map[string]string // a receiver is the first parameter; types have no package
	texts      map[string]string // of a body, value or type, with single spaces and without comments
}

// Load reads packages in the versions that go.mod selects.
func Load(t *testing.T, packages ...string) Source {
	t.Helper()
	s := Source{t, make(map[string]string), make(map[string]string)}
	for _, pkg := range packages {
		files, _ := filepath.Glob(filepath.Join(gocmd.SourceDir(t, pkg), "*.go")) // the pattern is valid
		for _, name := range files {
			if !strings.HasSuffix(name, "_test.go") {
				s.add(pkg, name)
			}
		}
	}
	return s
}

func (s Source) add(pkg, name string) {
	files, file := parse(s.t, name, 0)
	text := func(n ast.Node) string {
		var b strings.Builder
		_ = printer.Fprint(&b, files, n) // a Builder does not fail
		return strings.Join(strings.Fields(b.String()), " ")
	}
	for n := range ast.Preorder(file) {
		switch n := n.(type) {
		case *ast.ValueSpec:
			if len(n.Values) > 0 {
				s.texts[pkg+"."+n.Names[0].Name] = text(n.Values[0])
			}
		case *ast.TypeSpec:
			s.texts[pkg+"."+n.Name.Name] = text(n.Type)
		case *ast.FuncDecl:
			key := pkg + "." + n.Name.Name
			if n.Recv != nil {
				key = fmt.Sprintf("%s.(%s).%s", pkg, text(n.Recv.List[0].Type), n.Name)
			}
			if s.signatures[key] = signatureOf(n); n.Body != nil {
				s.texts[key] = text(n.Body)
			}
		}
	}
}

func parse(t *testing.T, name string, mode parser.Mode) (*token.FileSet, *ast.File) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, nil, mode|parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	return files, file
}

var qualifier = regexp.MustCompile(`\b\w+\.`)

func signatureOf(f *ast.FuncDecl) string {
	typesOf := func(lists ...*ast.FieldList) (all []string) {
		for _, l := range slices.DeleteFunc(lists, func(l *ast.FieldList) bool { return l == nil }) {
			for _, f := range l.List {
				all = append(all, slices.Repeat([]string{types.ExprString(f.Type)}, max(len(f.Names), 1))...)
			}
		}
		return all
	}
	return qualifier.ReplaceAllString(fmt.Sprint(typesOf(f.Recv, f.Type.Params), typesOf(f.Type.Results)), "")
}

// CheckLinks fails the test if a function that a file links to has another signature, or has got an exported twin.
func (s Source) CheckLinks(name string) {
	s.t.Helper()
	_, file := parse(s.t, name, parser.ParseComments)
	links := 0
	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Body != nil {
			continue
		}
		links++
		target := strings.Fields(f.Doc.List[len(f.Doc.List)-1].Text)[2]
		if got, want := s.signatures[target], signatureOf(f); got != want {
			s.t.Errorf("%s: the library has %q, and %s has %q", target, got, name, want)
		}
		at := strings.LastIndexByte(target, '.') + 1
		if twin := target[:at] + strings.ToUpper(target[at:at+1]) + target[at+1:]; twin != target && s.signatures[twin] != "" {
			s.t.Errorf("the library now exports %s: call that, and remove the link from %s", twin, name)
		}
	}
	if links == 0 {
		s.t.Errorf("%s links to no function", name)
	}
}

// Expect fails the test unless a declaration exists, and has a text so many times.
func (s Source) Expect(name, text string, count int) {
	s.t.Helper()
	source, ok := s.texts[name]
	if got := strings.Count(source, text); !ok || got != count {
		s.t.Errorf("%s has %q %d times, want %d: see docs/contributing/libraries.md. Its source: %.2000s", name, text, got, count, source)
	}
}
