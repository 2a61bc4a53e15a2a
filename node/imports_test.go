package node

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/ovnd/ovnd/"

// mayImportOutside lists the packages that may import certain modules. It keeps the
// control plane out of the packet path.
var mayImportOutside = map[string]string{
	"github.com/moby/swarmkit/":                  "cluster",
	"github.com/moby/moby/v2/daemon/libnetwork/": "cluster discovery discovery/internal/netdb",
	"github.com/moby/moby/v2/daemon/cluster/":    "cluster",
	"github.com/moby/moby/v2/daemon/server":      "api api/internal cluster internal/control/apicore internal/build/server internal/guest/daemon node",
	"github.com/moby/moby/api/":                  "api api/client api/internal api/types cluster cmd/ovnd internal/control/apicore internal/build internal/build/server internal/guest/gateway internal/model node",
	"github.com/moby/moby/client":                "api/client cmd/ovnd plugin",
	"github.com/hashicorp/memberlist":            "discovery discovery/internal/netdb",
	"github.com/huin/goupnp":                     "nat/portmap",
	"golang.zx2c4.com/wireguard/":                "bench dataplane/tun internal/guest/wire",
	"github.com/flynn/noise":                     "crypto",
	"golang.org/x/image/":                        "bench/report/canvas",
	"gvisor.dev/gvisor/":                         "discovery/link internal/stacklink internal/stacklink/stacklog internal/endpoint/userstack netstack netstack/internal/inline",
	"github.com/spf13/":                          "cmd/ovnd",
	"github.com/vishvananda/netlink":             "addrpool bench dataplane/tun dataplane/veth doctor internal/netutil/netmon lab sandbox/internal/attach sandbox/internal/netdev sandbox/sockets",
}

// trees are the packages in mayImportOutside that stand for the packages below them too.
var trees = []string{"api/internal", "cluster", "cmd/ovnd", "node"}

// mayImport reads the import policy inside this module from docs/imports.txt. Imports that are not
// there are errors.
func mayImport(t *testing.T) map[string][]string {
	t.Helper()
	text, err := os.ReadFile("../docs/imports.txt")
	if err != nil {
		t.Fatal(err)
	}
	policy := make(map[string][]string)
	pkg := ""
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "\t") {
			policy[pkg] = append(policy[pkg], strings.Fields(line)...)
		} else if name, _, ok := strings.Cut(line, ": "); ok && !strings.HasPrefix(line, "#") {
			pkg = name
			policy[pkg] = nil
		}
	}
	if len(policy) < 10 {
		t.Fatalf("docs/imports.txt has %d packages", len(policy))
	}
	return policy
}

func TestImportsPointDown(t *testing.T) {
	policy := mayImport(t)
	out, err := exec.Command("go", "list", "-f", `{{.ImportPath}} {{join .Imports " "}}`, module+"...").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	for line := range strings.Lines(string(out)) {
		fields := strings.Fields(line)
		pkg := strings.TrimPrefix(fields[0], module)
		for _, imported := range fields[1:] {
			checkEdge(t, policy, pkg, imported)
		}
	}
}

// treeOf returns the part of the tree that a package is in: a directory of the root or of internal/.
// The API's types are a part of their own, below the API's server.
func treeOf(pkg string) string {
	parts := strings.Split(pkg, "/")
	if parts[0] == "internal" || pkg == "api/types" {
		return parts[0] + "/" + parts[1]
	}
	return parts[0]
}

// TestTreesAreLayers: no part of the tree imports one that imports it, directly or through others.
func TestTreesAreLayers(t *testing.T) {
	below := make(map[string][]string)
	for pkg, imports := range mayImport(t) {
		for _, imported := range imports {
			if from, to := treeOf(pkg), treeOf(imported); from != to && !slices.Contains(below[from], to) {
				below[from] = append(below[from], to)
			}
		}
	}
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

func checkEdge(t *testing.T, policy map[string][]string, pkg, imported string) {
	t.Helper()
	if inner, ok := strings.CutPrefix(imported, module); ok {
		allowed, known := policy[pkg]
		if !known {
			t.Errorf("package %s is not in the import policy", pkg)
		} else if !slices.Contains(allowed, inner) {
			t.Errorf("%s imports %s, which the import policy does not allow", pkg, inner)
		}
		return
	}
	for prefix, allowed := range mayImportOutside {
		inTree := func(root string) bool {
			return pkg == root || slices.Contains(trees, root) && strings.HasPrefix(pkg, root+"/")
		}
		if strings.HasPrefix(imported, prefix) && !slices.ContainsFunc(strings.Fields(allowed), inTree) {
			t.Errorf("%s imports %s, which only %s may", pkg, imported, allowed)
		}
	}
}
