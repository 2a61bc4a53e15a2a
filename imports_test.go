package ovnd_test

import (
	"go/parser"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/ovnd/ovnd/"

// mayImportOutside lists the packages that may import certain modules. It keeps the
// control plane out of the packet path.
var mayImportOutside = map[string]string{
	"github.com/moby/swarmkit/":                  "internal/cluster",
	"github.com/moby/moby/v2/daemon/libnetwork/": "internal/cluster discovery discovery/internal/netdb",
	"github.com/moby/moby/v2/daemon/cluster/":    "internal/cluster",
	"github.com/moby/moby/v2/daemon/server":      "internal/apiserver internal/cluster internal/build/server internal/guest/daemon node",
	"github.com/moby/moby/api/":                  "api/client api/types cmd/ovnd internal/apiserver internal/build internal/build/server internal/cluster internal/guest/gateway internal/model node",
	"github.com/moby/moby/client":                "api/client cmd/ovnd internal/netplugin",
	"github.com/hashicorp/memberlist":            "discovery discovery/internal/netdb",
	"github.com/huin/goupnp":                     "internal/nattraversal/portmap",
	"golang.zx2c4.com/wireguard/":                "bench dataplane/tun internal/guest/wire",
	"github.com/flynn/noise":                     "crypto",
	"golang.org/x/image/":                        "bench/report/canvas",
	"gvisor.dev/gvisor/":                         "discovery/link netstack",
	"github.com/spf13/":                          "cmd/ovnd",
	"github.com/vishvananda/netlink":             "bench dataplane/tun dataplane/veth internal/diagnose/doctor internal/host/netmon internal/lab internal/sandbox/internal/attach internal/sandbox/internal/netdev internal/sandbox/sockets",
}

// trees are the packages in mayImportOutside that stand for the packages below them too.
var trees = []string{"cmd/ovnd", "internal/apiserver", "internal/cluster", "netstack", "node"}

// imports returns the imports of each package, for all systems and without those of its tests.
func imports(t *testing.T) map[string][]string {
	t.Helper()
	all := make(map[string][]string)
	for path, file := range sources(t, parser.ImportsOnly) {
		if pkg := filepath.Dir(path); !strings.HasSuffix(path, "_test.go") {
			for _, spec := range file.Imports {
				all[pkg] = append(all[pkg], strings.Trim(spec.Path.Value, `"`))
			}
		}
	}
	return all
}

// A tree is a directory in doc.go's table of layers.
type tree struct {
	path, layer string
	depth       int // 0 in the top layer
}

// readTrees returns the trees of the table, those with longer paths first.
func readTrees(t *testing.T) (all []tree) {
	t.Helper()
	doc, err := os.ReadFile("doc.go")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(doc), "# Layers")
	section, _, _ = strings.Cut(section, "// # ")
	for depth, row := range regexp.MustCompile(`(?m)^//\t(.+?)  +(.+)$`).FindAllStringSubmatch(section, -1) {
		for path := range strings.SplitSeq(row[2], ", ") {
			all = append(all, tree{path, row[1], depth})
		}
	}
	slices.SortFunc(all, func(a, b tree) int { return len(b.path) - len(a.path) })
	return all
}

func isIn(pkg, dir string) bool { return pkg == dir || strings.HasPrefix(pkg, dir+"/") }

func TestLayers(t *testing.T) {
	all := readTrees(t)
	treeOf := func(pkg string) tree {
		i := slices.IndexFunc(all, func(tr tree) bool { return isIn(pkg, tr.path) })
		if i < 0 {
			t.Fatalf("%s is in no layer: add its directory to the table in doc.go", pkg)
		}
		return all[i]
	}
	below := make(map[string][]string)
	for pkg, list := range imports(t) {
		from := treeOf(pkg)
		for _, imported := range list {
			inner, ok := strings.CutPrefix(imported, module)
			if !ok {
				continue
			}
			if to := treeOf(inner); to.depth < from.depth {
				t.Errorf("%s (%s) imports %s (%s), which is above it in doc.go", pkg, from.layer, inner, to.layer)
			} else if to != from {
				below[from.path] = append(below[from.path], to.path)
			}
		}
	}
	checkNoCycle(t, below)
}

// TestMapHasNoDeadEnds checks the paths that doc.go sends readers to.
func TestMapHasNoDeadEnds(t *testing.T) {
	doc, err := os.ReadFile("doc.go")
	if err != nil {
		t.Fatal(err)
	}
	_, tables, _ := strings.Cut(string(doc), "# Layers")
	tables, _, _ = strings.Cut(tables, "# What stays")
	paths := regexp.MustCompile(`\w+(/[\w.]*\w)+`).FindAllString(tables, -1)
	if len(paths) == 0 {
		t.Fatal("doc.go names no paths")
	}
	for _, path := range paths {
		if _, err := os.Stat(path); err != nil {
			t.Error(err)
		}
	}
}

func checkNoCycle(t *testing.T, below map[string][]string) {
	t.Helper()
	done := make(map[string]bool)
	var visit func(path []string, tree string)
	visit = func(path []string, tree string) {
		if i := slices.Index(path, tree); i >= 0 {
			t.Fatalf("imports point both ways: %s -> %s", strings.Join(path[i:], " -> "), tree)
		}
		if done[tree] {
			return
		}
		for _, next := range below[tree] {
			visit(append(path, tree), next)
		}
		done[tree] = true
	}
	for tree := range below {
		visit(nil, tree)
	}
}

func TestOutsideImports(t *testing.T) {
	for pkg, list := range imports(t) {
		covers := func(allowed string) bool {
			return pkg == allowed || slices.Contains(trees, allowed) && isIn(pkg, allowed)
		}
		for _, imported := range list {
			if imported == "github.com/moby/moby/client/pkg/versions" { // it needs nothing of Docker's client
				continue
			}
			for prefix, allowed := range mayImportOutside {
				if strings.HasPrefix(imported, prefix) && !slices.ContainsFunc(strings.Fields(allowed), covers) {
					t.Errorf("%s imports %s, which only %s may", pkg, imported, allowed)
				}
			}
		}
	}
}

// TestRoot keeps the root to the design, the packages for other programs, and five more directories.
func TestRoot(t *testing.T) {
	const want = "api bench cmd crypto dataplane discovery encap internal netstack node ovnet docs examples packaging tools"
	for path := range sources(t, parser.PackageClauseOnly) {
		if dir, _, ok := strings.Cut(path, "/"); ok && !slices.Contains(strings.Fields(want), dir) {
			t.Errorf("%s is in a new directory of the root: move it below internal/", path)
		}
	}
}

// TestEachTestOfNodesHasASubject keeps the files of node/e2e in the groups of its package comment.
func TestEachTestOfNodesHasASubject(t *testing.T) {
	files, _ := filepath.Glob("node/e2e/*_test.go") // the pattern is valid
	doc := read(t, "node/e2e/doc.go")
	for _, file := range files {
		if subject, _, _ := strings.Cut(filepath.Base(file), "_"); !strings.Contains(doc, "//\t"+subject+" ") {
			t.Errorf("%s: begin its name with a subject of node/e2e/doc.go", file)
		}
	}
}
