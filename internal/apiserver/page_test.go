package apiserver

import (
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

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
	s := New(nil, nil, nil, nil, nil, nil, nil)
	served := make(map[string]bool)
	for _, r := range slices.Concat(s.DockerRoutes(nil, server.New(nil), s.NoOtherNodes()), s.VolumeRoutes(nil, nil), SwarmRoutes(nil)) {
		if strings.HasPrefix(r.Path(), "/ovnd/") {
			continue
		}
		call := r.Method() + " " + strings.TrimSuffix(routeSyntax.ReplaceAllString(r.Path(), ""), "/")
		served[call] = true
		if s := documented[call]; r.Method() != http.MethodOptions && s != "works" && s != "differs" {
			t.Errorf("%s is served; docs/guides/switch-from-docker.md says %q", call, s)
		}
	}
	for call, s := range documented {
		if served[call] == (s == "refused") {
			t.Errorf("docs/guides/switch-from-docker.md says that %s %s; served: %t", call, s, served[call])
		}
	}
}
