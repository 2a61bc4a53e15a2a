package e2e

import (
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestServiceAndItsVolume follows a service with a named volume from the warning to the remedy.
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
	if r := deploy("a=b"); r.code != 0 || !strings.Contains(r.stderr, "add ovnd.volumes=pin to the service's deploy.labels") {
		t.Fatalf("deploy without the label: %+v", r)
	}
	m.waitSucceeds("exec", "s_db.1", "sh", "-c", "echo rows >/data/file")
	set(w, "active")
	set(m, "drain")
	shows(`n2 "new, empty volume s_data`)
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.must("run", "--network", "net", "--", "true") // a drained node can use networks
	until := strconv.FormatInt(time.Now().Unix()+1, 10)
	if got := m.must("events", "--since", "1", "--until", until, "--filter", "event=task-moved", "--format", "{{.Actor.Attributes.name}} {{.Actor.Attributes.volumes}}"); got != "s_db s_data" {
		t.Errorf("events: %q", got)
	}
	set(m, "active")
	set(w, "drain")
	shows(`n1 "older copy of volume s_data`)
	set(w, "active")

	if r := deploy("ovnd.volumes=pinned"); r.code == 0 || !strings.Contains(r.stderr, "want pin or any") {
		t.Errorf("deploy with a wrong value: %+v", r)
	}
	if r := deploy("ovnd.volumes=pin"); r.code != 0 || r.stderr != "" {
		t.Fatalf("deploy with the label: %+v", r)
	}
	set(m, "drain")
	shows(`"waiting for node n1, which has volume s_data: its availability is drain"`)
	set(m, "active")
	shows("n1 |")
	m.waitPrints("rows", "exec", "s_db.1", "cat", "/data/file")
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
