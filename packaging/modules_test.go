package packaging

import (
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/gocmd"
)

// The files in modules list what the programs and the libraries link, so that growth shows in a diff. With
// OVND_UPDATE_MODULES=1 this test writes them.
func TestLinkedModules(t *testing.T) {
	for _, pkg := range []string{"cmd/ovnd", "cmd/ovnd/ovnd-guest", "ovnet", "dataplane"} {
		cmd := gocmd.Command(nil, "list", "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}}{{end}}{{end}}", "../"+pkg)
		cmd.Env = append(os.Environ(), "GOOS=linux", "GOARCH=amd64", "CGO_ENABLED=0")
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("go list %s: %v", pkg, err)
		}
		linked := slices.Compact(slices.Sorted(strings.FieldsSeq(string(out))))
		if pkg == "cmd/ovnd/ovnd-guest" && len(linked) > 50 {
			t.Errorf("ovnd-guest links %d modules, want at most 50", len(linked))
		}
		file := "modules/" + path.Base(pkg) + ".txt"
		if os.Getenv("OVND_UPDATE_MODULES") != "" {
			if err := os.WriteFile(file, []byte(strings.Join(linked, "\n")+"\n"), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		listed := strings.Fields(string(text))
		for _, module := range slices.Concat(linked, listed) {
			if isLinked := slices.Contains(linked, module); isLinked != slices.Contains(listed, module) {
				t.Errorf("%s is outdated: %s is linked: %v. If that is meant, run this test with OVND_UPDATE_MODULES=1", file, module, isLinked)
			}
			isDockers := strings.HasPrefix(module, "github.com/moby/") || strings.HasPrefix(module, "github.com/docker/")
			if pkg == "dataplane" && isDockers {
				t.Errorf("dataplane links %s", module)
			}
		}
	}
}
