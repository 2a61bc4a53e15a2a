package apiserver

import (
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/moby/moby/v2/daemon/server/router"
	swarmrouter "github.com/moby/moby/v2/daemon/server/router/swarm"

	"github.com/ovnd/ovnd/internal/build/server"
)

var (
	pageCall    = regexp.MustCompile("`((?:GET|HEAD|POST|PUT|DELETE) /[^`]*)`")
	routeSyntax = regexp.MustCompile(`:\.[*+]`)
)

// TestRoutesPage compares the table in docs/guides/switch-from-docker.md with the calls that are served.
// The table has only the exceptions; testdata/calls.txt has the calls that work as in Docker.
func TestRoutesPage(t *testing.T) {
	page, err := os.ReadFile("../../docs/guides/switch-from-docker.md")
	if err != nil {
		t.Fatal(err)
	}
	documented := make(map[string]string) // works, differs or refused, by call
	working, err := os.ReadFile("testdata/calls.txt")
	if err != nil {
		t.Fatal(err)
	}
	for call := range strings.Lines(string(working)) {
		documented[strings.TrimSpace(call)] = "works"
	}
	for line := range strings.Lines(string(page)) {
		cells := strings.Split(line, " | ")
		for _, m := range pageCall.FindAllStringSubmatch(cells[0], -1) {
			if documented[m[1]] != "" || len(cells) != 3 {
				t.Errorf("%s: named twice, or not in a table", m[1])
			}
			documented[m[1]] = cells[1]
		}
	}
	// Only the existence of the calls matters; none is made.
	cfg := Config{
		Stored: struct{ StoredContainers }{}, Containers: struct{ ContainerBackend }{},
		Images: struct{ ImageBackend }{}, Volumes: struct{ VolumeBackend }{},
	}
	served := make(map[string]bool)
	for _, list := range [][]router.Route{
		systemRoutes(cfg, nil), server.New(nil).Routes(t.Context()), usageRoutes(cfg), networkRoutes(cfg), containerRoutes(cfg, nil, nil),
		imageRoutes(cfg), volumeRoutes(cfg, nil), swarmrouter.NewRouter(nil).Routes(),
	} {
		for _, r := range list {
			call := r.Method() + " " + strings.TrimSuffix(routeSyntax.ReplaceAllString(r.Path(), ""), "/")
			served[call] = true
			if s := documented[call]; r.Method() != http.MethodOptions && s != "works" && s != "differs" {
				t.Errorf("%s is served; docs/guides/switch-from-docker.md says %q", call, s)
			}
		}
	}
	for call, s := range documented {
		if served[call] == (s == "refused") {
			t.Errorf("docs/guides/switch-from-docker.md says that %s %s; served: %t", call, s, served[call])
		}
	}
}
