package ovnet_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/gocmd"
)

const module = "github.com/ovnd/ovnd"

// modules are all that a program gets by importing the package. Each is a burden for its users.
var modules = []string{
	module,
	"github.com/containerd/errdefs",
	"github.com/google/btree",
	"github.com/miekg/dns",
	"golang.org/x/crypto",
	"golang.org/x/exp",
	"golang.org/x/net",
	"golang.org/x/sync",
	"golang.org/x/sys",
	"golang.org/x/text",
	"golang.org/x/time",
	"golang.zx2c4.com/wireguard",
	"gvisor.dev/gvisor",
}

var (
	// forbiddenPackages of this module need Linux, or take over the process.
	forbiddenPackages = regexp.MustCompile(`^` + module + `/((api|node|internal/(apiserver|cluster|sandbox))(/|$)|(dataplane|discovery|netstack)$)`)
	// forbiddenCode breaks with other versions of dependencies, or changes something global.
	forbiddenCode = regexp.MustCompile(`(?m)^//go:linkname .*|^func init\(|signal\.(Notify|Ignore)|GOMAXPROCS\([^0]|debug\.Set|os\.Std(err|out)|` +
		`\b(slog\.(Set)?Default|s?log\.(Set|Print|Fatal)|(http|net)\.Default\w+ = )`)
)

// TestImports holds what the package brings into a program, on each system.
func TestImports(t *testing.T) {
	t.Parallel()
	checked := make(map[string]bool)
	for _, system := range []string{"linux", "darwin", "windows"} {
		list := gocmd.Command(nil, "list", "-deps", "-f", `{{with .Module}}{{.Path}}|{{$.ImportPath}}|{{$.Dir}}|{{join $.GoFiles "|"}}{{end}}`, ".")
		list.Env, list.Stderr = append(os.Environ(), "GOOS="+system, "CGO_ENABLED=0"), os.Stderr
		for line := range strings.Lines(string(must(list.Output()))) {
			fields := strings.Split(strings.TrimSpace(line), "|")
			from, pkg, dir, files := fields[0], fields[1], fields[2], fields[3:]
			if !slices.Contains(modules, from) || forbiddenPackages.MatchString(pkg) {
				t.Errorf("on %s the package imports %s", system, pkg)
			}
			for _, file := range files {
				path := filepath.Join(dir, file)
				if from != module || checked[path] {
					continue
				}
				checked[path] = true
				if code := forbiddenCode.Find(must(os.ReadFile(path))); code != nil {
					t.Errorf("%s/%s has %q", pkg, file, code)
				}
			}
		}
	}
	if len(checked) < 50 {
		t.Errorf("only %d files were checked", len(checked))
	}
}
