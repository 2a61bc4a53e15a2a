package netdb

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/parser"
	"go/printer"
	"go/token"
	"go/types"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/gocmd"
)

const (
	memberlistPackage = "github.com/hashicorp/memberlist"
	networkdbPackage  = "github.com/moby/moby/v2/daemon/libnetwork/networkdb"
)

// A declaration is a function or constant in a Go file.
type declaration struct {
	signature string // a receiver is the first parameter; types have no package
	source    string // of the body or value, with single spaces
}

var qualifier = regexp.MustCompile(`\b(memberlist|networkdb)\.`)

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

// parse adds the declarations of a file of package pkg to all, by the names that they have for the
// linker or are linked to.
func parse(t *testing.T, all map[string]declaration, pkg, name string) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	source := func(n ast.Node) string {
		var b bytes.Buffer
		_ = printer.Fprint(&b, files, n)
		return strings.Join(strings.Fields(b.String()), " ")
	}
	for n := range ast.Preorder(file) {
		switch n := n.(type) {
		case *ast.ValueSpec:
			if len(n.Values) > 0 {
				all[pkg+"."+n.Names[0].Name] = declaration{source: source(n.Values[0])}
			}
		case *ast.FuncDecl:
			switch {
			case n.Body == nil:
				all[strings.Fields(n.Doc.List[0].Text)[2]] = declaration{signature: signatureOf(n)}
			case n.Recv == nil:
				all[pkg+"."+n.Name.Name] = declaration{signatureOf(n), source(n.Body)}
			default:
				all[fmt.Sprintf("%s.(%s).%s", pkg, source(n.Recv.List[0].Type), n.Name)] = declaration{signatureOf(n), source(n.Body)}
			}
		}
	}
}

func libraries(t *testing.T) map[string]declaration {
	t.Helper()
	all := make(map[string]declaration)
	for _, pkg := range []string{memberlistPackage, networkdbPackage} {
		dir := gocmd.SourceDir(t, pkg)
		files, _ := filepath.Glob(filepath.Join(dir, "*.go"))
		for _, name := range files {
			if !strings.HasSuffix(name, "_test.go") {
				parse(t, all, pkg, name)
			}
		}
	}
	return all
}

// TestSameAsLibraries compares what this package assumes with the libraries' source. The compiler
// cannot.
func TestSameAsLibraries(t *testing.T) {
	t.Parallel()
	ours, theirs := make(map[string]declaration), libraries(t)
	parse(t, ours, "", "library_unsafe.go")
	maps.DeleteFunc(ours, func(_ string, d declaration) bool { return d.source != "" })
	if len(ours) == 0 {
		t.Error("library_unsafe.go links to no function")
	}
	for name, want := range ours {
		if got := theirs[name]; got.signature != want.signature {
			t.Errorf("%s: the library has %q, library_unsafe.go %q", name, got.signature, want.signature)
		}
	}
	const members, db = memberlistPackage + ".(*Memberlist).", networkdbPackage + ".(*NetworkDB)."
	for _, c := range []struct {
		name, text string
		count      int
	}{
		// These are all the timers that Open stops.
		{members + "schedule", "go m.", 3},
		{members + "schedule", "stopCh)", 1},
		{members + "schedule", "stopCh, m.probe)", 1},
		{members + "schedule", "stopCh, m.gossip)", 1},
		{db + "clusterInit", "{ {reapPeriod, nDB.reapState}, {config.GossipInterval, nDB.gossip}, " +
			"{config.PushPullInterval, nDB.bulkSyncTables}, {retryInterval, nDB.reconnectNode}, {nodeReapPeriod, nDB.reapDeadNode}, " +
			"{nDB.config.rejoinClusterInterval, nDB.rejoinClusterBootStrap}, } { nDB.goTriggerFunc(nDB.ctx.Done(),", 1},
		{db + "clusterInit", "config.Ping", 0},
		{networkdbPackage + ".reapPeriod", fmt.Sprint(reapPeriod.Seconds(), " * time.Second"), 1},
		{networkdbPackage + ".nodeReapPeriod", fmt.Sprint(nodeReapPeriod.Hours(), " * time.Hour"), 1},
		{networkdbPackage + ".compoundHeaderOverhead", fmt.Sprint(compoundHeaderOverhead), 1},
		{networkdbPackage + ".compoundOverhead", fmt.Sprint(compoundOverhead), 1},
		{db + "bulkSyncNode", fmt.Sprint("time.NewTimer(", bulkSyncTimeout.Seconds(), " * time.Second)"), 1},
		{db + "JoinNetwork", "networkNodes := nDB.networkNodes[nid]", 1},
		{db + "JoinNetwork", "nDB.bulkSync(networkNodes, true)", 1},
		{networkdbPackage + ".(*delegate).NodeMeta", "{ return []byte{nodeMetaVersion} }", 1},
		{members + "packetListen", "for { select { case packet := <-m.transport.PacketCh():", 1},
	} {
		if got := strings.Count(theirs[c.name].source, c.text); got != c.count {
			t.Errorf("%s has %q %d times, want %d", c.name, c.text, got, c.count)
		}
	}
}
