package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
)

// shop is a web server that needs a database and a cache.
const shop = `version: "3.9"
services:
  web:
    image: team/app:1
    entrypoint: [sh, -c, "getent hosts database && getent hosts cache && cat /run/state && exec ovnd-whoami"]
    depends_on:
      database: {condition: service_healthy}
      cache: {condition: service_started}
    ports: ["127.0.0.2:8078:80"]
    volumes: ["state:/run:ro"]
  database:
    image: team/app:1
    entrypoint: [sh, -c, "sleep 1; echo prepared >/run/state; exec ovnd-whoami"]
    volumes: ["state:/run"]
    healthcheck: {test: [CMD, cat, /run/state], interval: 1s, retries: 30}
  cache:
    image: team/app:1
    environment: {PORT: "6379"}
volumes:
  state:
`

// testCompose starts services that depend on each other with the stock docker-compose.
func testCompose(t *testing.T, n *node) {
	lab.Program(t, "docker-compose")
	lab.Program(t, "docker") // Compose 1 runs it for exec
	file := filepath.Join(filepath.Dir(n.stateDir), "shop.yaml")
	if err := os.WriteFile(file, []byte(shop), 0o644); err != nil { //nolint:gosec // the node's user must be able to read it
		t.Fatal(err)
	}
	compose := func(want string, args ...string) {
		t.Helper()
		socket := "unix://" + filepath.Join(n.stateDir, "run", "ovnd.sock")
		r := n.program(nil, "docker-compose", append([]string{"-H", socket, "-p", "shop", "-f", file}, args...)...)
		if r.code != 0 || !strings.Contains(r.stdout, want) {
			t.Errorf("docker-compose %s: %+v; want %q", strings.Join(args, " "), r, want)
		}
	}
	compose("", "up", "-d")
	compose("(healthy)", "ps")
	compose("prepared", "exec", "-T", "database", "cat", "/run/state")
	n.waitAnswer("http://127.0.0.2:8078/")
	compose("prepared", "logs", "web")
	compose("", "down", "-v", "-t", "1")
	if r := n.run("ps", "-aq"); r.code != 0 || r.stdout != "" {
		t.Errorf("left behind: %+v", r)
	}
	if r := n.run("volume", "ls", "-q"); r.code != 0 || r.stdout != "" {
		t.Errorf("left behind: %+v", r)
	}
	compose("", "up", "-d", "cache")
	if err := os.WriteFile(file, []byte(strings.Replace(shop, "6379", "6380", 1)), 0o644); err != nil { //nolint:gosec // as above
		t.Fatal(err)
	}
	compose("", "up", "-d", "-t", "1", "cache") // replaces the container
	compose("6380", "exec", "-T", "cache", "sh", "-c", "echo $PORT")
	compose("", "down", "-v", "-t", "1")
}
