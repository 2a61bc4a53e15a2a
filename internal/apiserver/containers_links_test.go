package apiserver

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/internal/model"
)

// Links on the default network are shown as Docker shows them.
func TestLinksAreShown(t *testing.T) {
	f := newFakeNode()
	containers := newFakeContainers()
	f.containers = containers
	for name, links := range map[string][]string{"db": nil, "web": {"db:sql"}} {
		c := taskContainer(strings.Repeat(name[1:2], 64), name)
		c.Stored = &model.Stored{Config: &container.Config{}, HostConfig: &container.HostConfig{NetworkMode: "bridge", Links: links}}
		containers.run(t, c, "true")
	}
	c := serve(t, f).httpClient(t)
	for path, want := range map[string]string{
		"/containers/web/json":   `"Links":["/db:/web/sql"]`,
		"/containers/json?all=1": `"Names":["/db","/web/sql"]`,
	} {
		if _, _, out := request(t, c, "GET", path, "", ""); !strings.Contains(out, want) {
			t.Errorf("%s lacks %s: %s", path, want, out)
		}
	}
}
