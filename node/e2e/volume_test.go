package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestServiceAndItsVolume follows a service with a named volume, and no label, through a drain and a move.
func TestServiceAndItsVolume(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	deploy := func(label string) result {
		return m.runWith(strings.NewReader(fmt.Sprintf(volumeStack, label)), "stack", "deploy", "-c", "-", "s")
	}
	set := func(n *node, availability string) {
		m.waitSucceeds("node", "update", "--availability", availability, n.name)
	}
	shows := func(text string) {
		t.Helper()
		m.waitMentions(text, "service", "ps", "--no-trunc", "--filter", "desired-state=running", "--format", "{{.Node}} {{.Error}}|", "s_db")
	}

	set(w, "pause")
	if r := deploy("ovnd.volumes=pinned"); r.code == 0 || !strings.Contains(r.stderr, "want pin or any") {
		t.Errorf("deploy with a wrong value: %+v", r)
	}
	if r := deploy("a=b"); r.code != 0 || r.stderr != "" {
		t.Fatalf("deploy without the label: %+v", r)
	}
	m.waitSucceeds("exec", "s_db.1", "sh", "-c", "echo rows >/data/file")
	set(w, "active")
	if r := m.run("node", "update", "--availability", "drain", m.name); !strings.Contains(r.stderr, `keeps s_db.1 on node n1`) || !strings.Contains(r.stderr, "volume move s_data NODE") {
		t.Errorf("drain: %+v", r)
	}
	shows(`waiting for node n1, which has volume s_data: its availability is drain`)
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.must("run", "--network", "net", "--", "true") // a drained node can use networks

	if out := m.must("volume", "move", "s_data", w.name); !strings.HasSuffix(out, "s_db.1 runs on node n2.") {
		t.Errorf("volume move: %s", out)
	}
	shows("n2 |")
	m.waitPrints("rows", "exec", "s_db.1", "cat", "/data/file")
	if _, err := os.Stat(filepath.Join(m.stateDir, "volumes/s_data")); err == nil {
		t.Error("the original is still there")
	}
	if out := m.must("volume", "move", "s_data", w.name); out != "Volume s_data is on node n2 already." {
		t.Errorf("the same command again: %s", out)
	}

	set(m, "active")
	w.down()
	m.waitSucceeds("node", "rm", "--force", w.name)
	shows(`n1 "new, empty volume s_data`)
	until := strconv.FormatInt(time.Now().Unix()+1, 10)
	if got := m.must("events", "--since", "1", "--until", until, "--filter", "event=task-moved", "--format", "{{.Actor.Attributes.name}} {{.Actor.Attributes.volumes}}"); got != "s_db s_data" {
		t.Errorf("events: %q", got)
	}
}

const volumeStack = `services:
  db:
    image: team/app:1
    volumes: [data:/data]
    deploy:
      labels: [%s]
      restart_policy: {delay: 100ms}
volumes:
  data:
`

// TestStackWithChangedNetwork deploys a stack again after its network has changed in the file.
func TestStackWithChangedNetwork(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	deploy := func(settings string) result {
		file := "services:\n  web: {image: ovnd/whoami, deploy: {replicas: 0}}\nnetworks:\n  default: {" + settings + "}\n"
		return n.runWith(strings.NewReader(file), "stack", "deploy", "-c", "-", "s")
	}
	const first = "ipam: {config: [{subnet: 10.9.0.0/24}]}, labels: {a: b}"
	if r := deploy(first); r.code != 0 || !strings.Contains(r.stdout, "Creating network s_default") {
		t.Fatalf("first: %+v", r)
	}
	if r := deploy(first); r.code != 0 || strings.Contains(r.stdout+r.stderr, "network") {
		t.Errorf("unchanged: %+v", r)
	}
	if r := deploy("attachable: true, ipam: {config: [{subnet: 10.8.0.0/24}]}"); r.code != 0 || !strings.Contains(r.stderr, "attachable: true, subnet: 10.8.0.0/24, no labels.a.") {
		t.Errorf("changed: %+v", r)
	}
	for settings, want := range map[string]string{`driver_opts: {encrypted: ""}`: "driver_opts.encrypted", "internal: true": "internal: true"} {
		if r := deploy(first + ", " + settings); r.code == 0 || !strings.Contains(r.stderr, want) || strings.Contains(r.stdout, "service") {
			t.Errorf("%s: %+v", settings, r)
		}
	}
}
