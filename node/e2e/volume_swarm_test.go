package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestVolumesOfAllNodes manages a worker's task and volumes from the manager.
func TestVolumesOfAllNodes(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	m.serve("db", "--constraint", "node.hostname==n2", "--mount", "src=data-{{.Task.Slot}},dst=/data", "--no-healthcheck", "--restart-delay", "100ms", "team/app:1")
	w.must("volume", "create", "private")
	w.must("volume", "create", "data-2")
	list := []string{"volume", "ls", "--format", "{{.Name}} {{.Node}} {{.Users}} {{.LastUsed}}", "--filter", "name=data|private"}
	m.waitPrints("data-1 n2 db.1 now", list...)

	copyToTaskAndBack(m, "db.1")
	m.wantOutput("5.24MB", "volume", "ls", "--format", "{{.Size}}", "--filter", "name=data")
	m.waitMentions("db.1.", "container", "stats", "--no-stream", "--format", "{{.Name}}", "db.1")
	m.must("stop", "-t", "0", "db.1")
	w.waitLog("action=stop")
	m.waitPrints("data-1 n2 db.1 now", list...)
	m.refuses("node n2: remove data-1: volume is in use - [db.1.", "volume", "rm", "data-1")
	m.refuses("no such volume", "volume", "inspect", "private")
	m.refuses("only the node's user may delete it", "volume", "rm", "--node", "n2", "private")
	m.wantOutput("", "volume", "ls", "-q")

	m.must("service", "scale", "-d", "db=0")
	w.waitPrints("", "ps", "-q")
	w.must("volume", "prune", "-af")
	w.wantOutput("data-1\ndata-2", "volume", "ls", "-q", "--filter", "name=data|private")
	m.waitMentions(" ago", list...)

	m.serve("all", "--mode", "global", "--mount", "src=logs,dst=/data", "--no-healthcheck", "--stop-grace-period", "1ms", "team/app:1")
	m.waitPrints("n1\nn2", "volume", "ls", "--format", "{{.Node}}", "--filter", "name=logs")
	m.wantOutput("n1", "volume", "inspect", "-f", "{{.Node}}", "logs")
	m.must("service", "rm", "all")
	m.refuses("nodes n1, n2 each have a volume logs", "volume", "rm", "logs")
	m.waitSucceeds("volume", "rm", "--node", "n2", "logs")
	m.waitSucceeds("volume", "rm", "logs")

	labels := []string{"node", "inspect", "-f", "{{.Spec.Labels}}", "n2"}
	m.waitMentions("ovnd.volume.data-1", labels...)
	m.must("volume", "rm", "data-1") // the stopped task is still in the history
	w.wantOutput("data-2", "volume", "ls", "-q", "--filter", "name=data|logs")
	if got := m.must(labels...); strings.Contains(got, "data-1") {
		t.Errorf("the worker keeps the label of a deleted volume: %s", got)
	}
}

// copyToTaskAndBack copies more than the API's limit for other requests.
func copyToTaskAndBack(m *node, task string) {
	m.t.Helper()
	content := strings.Repeat("row\n", 5<<18)
	file, back := readableFile(m.t, "rows", content), filepath.Join(m.home(), "back")
	m.must("container", "cp", file, task+":/data")
	m.must("container", "cp", task+":/data/rows", back)
	if got, err := os.ReadFile(back); err != nil || string(got) != content {
		m.t.Errorf("the file has come back with %d of %d bytes, %v", len(got), len(content), err)
	}
	m.refuses("Could not find the file /no", "container", "cp", file, task+":/no/such/file")
}

// TestVolumesWithoutOtherNode lists and prunes while the other node is away.
func TestVolumesWithoutOtherNode(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.tolerateAbsence()
	w.must("volume", "create", "data")
	m.waitSucceeds("node", "update", "--label-add", "ovnd.volume.data", "n2")
	w.down()
	m.wantResult(m.run("volume", "ls"), 0, "n2", "node n2 may have more volumes")
	m.wantOutput("data n2", "volume", "ls", "--format", "{{.Name}} {{.Node}}")
	m.refuses("cannot delete volume data on node n2", "volume", "rm", "data")
	m.down()
	w.up()
	w.wantResult(w.run("volume", "prune", "-af"), 0, "these volumes stay, because a service may name them: data")
	w.must("volume", "rm", "data")
}

// TestStackGetsItsVolumes deploys files whose volumes the swarm cannot give them.
func TestStackGetsItsVolumes(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := nodeWithImage(t)
	deploy := func(service, volume string, more ...string) result {
		const file = `{services: {%s: {image: "team/app:1", volumes: ["data:/data"], healthcheck: {disable: true}, stop_grace_period: 1ms}}, volumes: {data: {%s}}}`
		return n.deployFile("s", fmt.Sprintf(file, service, volume), append(more, "--detach")...)
	}
	n.must("volume", "create", "--opt", "type=tmpfs", "s_data")
	n.wantResult(deploy("db", ""), 1, "volume s_data has the options type=tmpfs", "Nothing was deployed")
	n.wantResult(deploy("db", "external: true"), 1, "volume data is external, but no node", "Nothing was deployed")
	n.wantOutput("", "service", "ls", "-q")
	n.wantResult(deploy("db", "external: true, name: s_data"), 0)
	n.wantResult(deploy("pg", "external: true, name: s_data"), 1, "service s_pg would write to s_data beside service s_db")
	n.wantResult(deploy("pg", "external: true, name: s_data", "--prune"), 0)
	n.waitPrints("s_pg 1/1", "service", "ls", "--format", "{{.Name}} {{.Replicas}}")
}
