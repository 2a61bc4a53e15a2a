package e2e

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// withDatabases starts the services db, with the volume data on the worker, and own, with one on the
// manager. Each volume has a file with its name. It returns the archive of their image.
func withDatabases(m, w *node) (image string) {
	image = saveImage(m.t, "team/app:1", runtime.GOARCH)
	m.must("image", "load", "-i", image)
	for service, at := range map[string]struct{ volume, node string }{"db": {"data", w.name}, "own": {"files", m.name}} {
		m.serve(service, "--constraint", "node.hostname=="+at.node, "--mount", "src="+at.volume+",dst=/data", "--no-healthcheck",
			"--restart-delay", "100ms", "team/app:1")
	}
	w.must("exec", "db.1", "sh", "-c", "echo data >/data/file")
	m.must("exec", "own.1", "sh", "-c", "echo files >/data/file")
	return image
}

func expectBackup(m *node, file string, texts ...string) {
	m.t.Helper()
	r := m.run("swarm", "backup", "--volumes", "--allow-missing", file)
	for _, text := range texts {
		if r.code != 0 || !strings.Contains(r.stderr, text) {
			m.t.Fatalf("want a backup with %q: %+v", text, r)
		}
	}
}

// TestBackupOfWorker restores one archive twice: for a worker that lives, and without it.
func TestBackupOfWorker(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	old := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(old.joinArgs()...)
	image := withDatabases(old, w)
	w.must("volume", "create", "private")
	old.waitSucceeds("node", "update", "--label-add", "ovnd.volume.private", w.name)
	dir := filepath.Dir(old.stateDir)
	file, later := filepath.Join(dir, "swarm.tar.gz"), filepath.Join(dir, "later.tar.gz")
	table := func(n *node) string { return filepath.Join(n.stateDir, "volumes/data/_data/file") }
	hasAttributes := unix.Setxattr(table(w), "user.etag", []byte("1"), 0) == nil
	old.must("up", "--no-ipv6")
	expectRefusal(t, old.run("swarm", "backup", "--volumes", file), "the backup would lack private on n2")
	expectBackup(old, file, "on other nodes: data on n2.", "lacks volumes of other nodes: private on n2 (it gives only")
	w.waitLog("action=backup")
	w.must("exec", "-d", "db.1", "sh", "-c", "sleep 1000; : mark\x1b[2J\nforged")
	old.waitMentions("mark?[2J forged", "top", "db.1")
	w.must("exec", "db.1", "sh", "-c", "echo newer >/data/file")
	old.down()
	w.waitMentions("No manager answers", "status", "--format", "{{json .Warnings}}")

	m := restoredNode(newNode(t, hosts[2], "living", addrs[2]), file)
	if *m.status().IPv6 {
		t.Error("the restored manager has turned IPv6 on")
	}
	if r := w.run("up", "--join", m.token("worker"), hostPort(m.addr, 2377)); r.code != 0 || strings.Contains(r.stderr, old.addr) {
		t.Errorf("up with the new address: %+v", r)
	}
	m.waitPrints("newer", "exec", "db.1", "cat", "/data/file")
	expectBackup(m, later, "on other nodes: data on n2.", "older copies that a restore")
	w.down()
	w.up("--no-remote-access")
	expectRefusal(t, m.run("swarm", "backup", "--volumes", "--allow-missing", later), "has volumes that the new backup lacks (data on n2)")
	expectBackup(m, later+".2", "data, private on n2 (it was started with --no-remote-access")
	w.down()
	m.byOwner(ovndPath, "down")

	m = restoredNode(newNode(t, hosts[2], "alone", addrs[2]), file)
	m.must("image", "load", "-i", image)
	for _, advice := range []string{"node rm --force n2", "service update --constraint-rm node.hostname==n2 db"} {
		if !strings.Contains(strings.ReplaceAll(m.said(), "'", ""), advice) {
			t.Fatalf("up does not advise %q: %s", advice, m.said())
		}
		m.waitSucceeds(strings.Fields(strings.Replace(advice, "update", "update -d", 1))...)
	}
	m.waitPrints("data", "exec", "db.1", "cat", "/data/file")
	m.waitPrints("files", "exec", "own.1", "cat", "/data/file")
	if _, err := unix.Getxattr(table(m), "user.etag", nil); hasAttributes && err != nil {
		t.Errorf("the restored file's extended attribute: %v", err)
	}
}

func restoredNode(n *node, file string) *node {
	n.byOwner(ovndPath, "up", "--advertise-addr", n.addr, "--restore", file)
	n.t.Cleanup(n.killByPID)
	return n
}

// TestBackupAcrossReleases makes backups during an upgrade from the previous release, and pauses the tasks that the
// release has started. Each version restores the other's archive.
func TestBackupAcrossReleases(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(earlier).tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).upInBackground(earlier, m.joinArgs()...)
	withDatabases(m, w)
	disk := func(n *node) string { return filepath.Join(n.stateDir, "volumes/data/_data/file") }
	if err := os.Truncate(disk(w), 1<<26); err != nil {
		t.Fatal(err)
	}
	before, after := filepath.Join(m.home(), "before.tar.gz"), filepath.Join(m.home(), "after.tar.gz")
	expectBackup(m, before, "on other nodes: data on n2.")
	m.upgrade()
	m.waitSucceeds("swarm", "backup", "--volumes", after)
	w.upgrade()
	m.waitSucceeds("swarm", "backup", "--volumes", filepath.Join(m.home(), "last.tar.gz"))
	w.must("exec", "db.1", "sh", "-c", "cat /bin/ovnd >/data/large")
	client, _ := startStalledBackup(m, "data")
	client.Kill()
	m.byOwner(ovndPath, "down")

	for file, program := range map[string]string{before: ovndPath, after: earlier} {
		n := newNode(t, hosts[2], "restored", addrs[2]).upInBackground(program, "--restore", file)
		n.waitPrints("db\nown", "service", "ls", "--format", "{{.Name}}")
		if content, err := os.ReadFile(disk(n)); err != nil || len(content) != 1<<26 || string(content[:5]) != "data\n" {
			t.Errorf("%s restores %d bytes of the sparse file, %v", program, len(content), err)
		}
		n.byOwner(program, "down")
	}
}
