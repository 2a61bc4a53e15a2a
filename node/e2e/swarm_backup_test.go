package e2e

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestBackup restores a manager with its secrets and a volume on another machine. Its worker
// follows.
func TestBackup(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	old := newNode(t, hosts[0], "n1", addrs[0]).up("--label", "disk=ssd").tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(old.joinArgs()...)
	image := saveImage(t, "team/app:1", runtime.GOARCH)
	old.must("image", "load", "-i", image)
	old.runWith(strings.NewReader("open sesame"), "secret", "create", "password", "-")
	old.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "net")
	old.serve("db", "--secret", "password", "--network", "net", "--constraint", "engine.labels.disk==ssd",
		"--mount", "src=data,dst=/data", "--no-healthcheck", "team/app:1")
	old.must("exec", "db.1", "sh", "-c", "echo rows >/data/file")
	old.must("volume", "create", "other")
	old.serve("web", "--network", "net", "--constraint", "node.hostname==n2", "ovnd/whoami")

	file := filepath.Join(filepath.Dir(old.stateDir), "swarm.tar.gz")
	if r := old.run("swarm", "backup", "--volume", "data", file); r.code != 0 || !strings.Contains(r.stderr, "1 of this node's 2 volumes") {
		t.Fatalf("backup: %+v", r)
	}
	archive, err := os.ReadFile(file)
	if info, _ := os.Stat(file); err != nil || info.Mode() != 0o600 {
		t.Fatalf("the archive: %v, %v", info, err)
	}
	expectRefusal(t, old.run("swarm", "backup", "--volume", "missing", file), "no such volume")
	expectRefusal(t, w.run("swarm", "backup", file), "not a swarm manager")
	expectRefusal(t, old.run("swarm", "backup", "--no-volumes", file), "has volumes that the new backup lacks (data on n1)")
	if now, _ := os.ReadFile(file); string(now) != string(archive) {
		t.Error("a failed backup has replaced the archive")
	}
	id := old.status().NodeID
	old.down()
	expectRefusal(t, old.run("up", "--restore", file), "in a swarm already")

	m := newNode(t, hosts[2], "restored", addrs[2])
	expectRefusal(t, m.run("up", "--restore", image), "not an archive of")
	expectRefusal(t, m.runWith(strings.NewReader(string(archive[:len(archive)-4])), "up", "--advertise-addr", m.addr, "--restore", "-"), "incomplete or damaged")
	m.byOwner(ovndPath, "up", "--advertise-addr", m.addr, "--restore", file)
	t.Cleanup(m.killByPID)
	if err := m.logged("lacks volumes that the manager had: other\n"); err != nil {
		t.Errorf("up does not name the missing volume: %s", m.said())
	}
	m.waitPrints(id+" n1 "+hostPort(m.addr, 2377), "node", "inspect", "--format", "{{.ID}} {{.Description.Hostname}} {{.ManagerStatus.Addr}}", "self")
	m.must("image", "load", "-i", image)
	m.waitPrints("rows\nopen sesame", "exec", "db.1", "cat", "/data/file", "/run/secrets/password")
	m.waitPrints("data", "volume", "ls", "-q", "--filter", "name=^[a-z]+$") // not those of slots

	worker := w.status().NodeID
	w.must("up", "--join", m.token("worker"), hostPort(m.addr, 2377))
	m.waitPrints(worker+" ready", "node", "inspect", "--format", "{{.ID}} {{.Status.State}}", w.name)
	m.startAgent("--network", "net").waitFetch("http://web/", 1)

	m.upgrade() // it does not restore again
	m.waitPrints("rows", "exec", "db.1", "cat", "/data/file")
}

func expectRefusal(t *testing.T, r result, text string) {
	t.Helper()
	if r.code == 0 || !strings.Contains(r.stderr, text) {
		t.Errorf("want an error with %q: %+v", text, r)
	}
}
