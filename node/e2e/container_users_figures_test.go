package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestServerFigures compares servers with one user ID: by default, with emulated owners, and on the newest release.
func TestServerFigures(t *testing.T) {
	tier.Soak(t)                                                   // it measures, on an idle machine
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/pgbench") // the pattern is valid
	if len(found) == 0 {
		t.Skip("needs Debian's postgresql and apache2-utils")
	}
	start := func(name, program, label string) *contender {
		n, _ := nodeWithOutside(t)
		n.exe = program
		n.up().loadTools("nginx", "ab")
		n.must("image", "load", "-i", savePostgres(t, filepath.Dir(found[0])))
		n.must("container", "run", "-d", "--name", "db", "--label", label, "-v", "data:/data", "postgres:debian")
		n.waitSucceeds("exec", "db", "pgbench", "-h", "127.0.0.1", "-i")
		n.runOn("web", "none --tmpfs /var/lib/nginx --label "+label)
		n.daemon("web", "daemon off; pid /nginx.pid; user nobody nogroup; events {} http { access_log off; server { listen 8000; root /www; } }",
			"nginx -c /conf")
		n.waitScript("web", fetchPage+"127.0.0.1:8000", "served")
		return &contender{name: name, node: n}
	}
	engines := []*contender{
		start("ovnd", ovndPath, "default"), start("release", newestRelease(t), "default"), start("all", ovndPath, "ovnd.users=all"),
	}
	for _, c := range []struct{ unit, command, before string }{
		{"transactions/s of pgbench", "-e PGOPTIONS=--synchronous_commit=off db pgbench -h 127.0.0.1 -c 4 -T 1", "tps ="},
		{"requests/s of nginx", "web ab -k -c 8 -t 1 http://127.0.0.1:8000/index.html", "Requests per second:"},
	} {
		compare(t, c.unit, 11, engines, func(e *contender) (rate float64) {
			_, text, _ := strings.Cut(e.node.must(strings.Fields("exec "+c.command)...), c.before)
			if _, err := fmt.Sscan(text, &rate); err != nil {
				t.Fatal(err)
			}
			return rate
		})
	}
}
