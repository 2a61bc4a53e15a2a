package netstack

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/gocmd"
)

const tcpPackage = "gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

// declarations has the functions and structs of Go files, with types written as in package tcp.
type declarations struct {
	signatures map[string]string   // by the linker's name; a receiver is the first parameter
	fields     map[string][]string // "name type", by struct
}

func declarationsOf(t *testing.T, files ...string) declarations {
	t.Helper()
	d := declarations{make(map[string]string), make(map[string][]string)}
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(file) {
			switch n := n.(type) {
			case *ast.FuncDecl:
				d.signatures[linkerName(n)] = fmt.Sprint(typesOf(n.Recv, n.Type.Params), typesOf(n.Type.Results))
			case *ast.TypeSpec:
				if s, ok := n.Type.(*ast.StructType); ok {
					for _, f := range s.Fields.List {
						d.fields[n.Name.Name] = append(d.fields[n.Name.Name], fmt.Sprint(f.Names, " ", typeOf(f)))
					}
				}
			}
		}
	}
	return d
}

// linkerName returns the name in package tcp that f has, or that it is linked to.
func linkerName(f *ast.FuncDecl) string {
	switch {
	case f.Body == nil:
		_, name, _ := strings.Cut(f.Doc.List[len(f.Doc.List)-1].Text, tcpPackage+".")
		return name
	case f.Recv != nil:
		return "(" + typeOf(f.Recv.List[0]) + ")." + f.Name.Name
	}
	return f.Name.Name
}

func typesOf(lists ...*ast.FieldList) (all []string) {
	for _, l := range lists {
		if l == nil {
			continue
		}
		for _, f := range l.List {
			all = append(all, slices.Repeat([]string{typeOf(f)}, max(len(f.Names), 1))...)
		}
	}
	return all
}

func typeOf(f *ast.Field) string { return strings.ReplaceAll(types.ExprString(f.Type), "tcp.", "") }

// TestSameAsGVisor compares inline_unsafe.go with gVisor's source. The compiler cannot.
func TestSameAsGVisor(t *testing.T) {
	dir := gocmd.SourceDir(t, tcpPackage)
	files, _ := filepath.Glob(filepath.Join(dir, "*.go"))
	ours, theirs := declarationsOf(t, "inline_unsafe.go"), declarationsOf(t, files...)
	if len(ours.signatures) == 0 {
		t.Error("inline_unsafe.go links to no function")
	}
	for name, want := range ours.signatures {
		if got := theirs.signatures[name]; got != want {
			t.Errorf("%s: gVisor has %q, inline_unsafe.go %q", name, got, want)
		}
	}
	if got, want := theirs.fields["handshake"], ours.fields["handshake"]; len(got) == 0 || got[0] != want[0] {
		t.Errorf("handshake: gVisor has the fields %q, want %q first", got, want[0])
	}
	if got, want := theirs.fields["Forwarder"], "[listen] *listenContext"; !slices.Contains(got, want) {
		t.Errorf("Forwarder: gVisor has the fields %q, want %q among them", got, want)
	}
}
