package e2e

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// serveStore starts the service db, which has a row in its image's VOLUME. It returns the ID of its task.
func (n *node) serveStore() (task string) {
	n.t.Helper()
	n.must("image", "load", "-i", saveImage(n.t, "team/app:1", runtime.GOARCH))
	n.serve("db", "--restart-delay=100ms", "--update-monitor=100ms", "team/app:1")
	n.must("exec", "db.1", "sh", "-c", "echo row >/kept/file")
	return n.must("service", "ps", "-q", "db")
}

// replaceStore updates db, and checks that it has one task afterwards, with these rows.
func (n *node) replaceStore(rows string, flags ...string) {
	n.t.Helper()
	n.must(append([]string{"service", "update", "-d", "--force", "db"}, flags...)...)
	n.waitPrints("completed", "service", "inspect", "-f", "{{if .UpdateStatus}}{{.UpdateStatus.State}}{{end}}", "db")
	n.waitPrints("Running", "service", "ps", "--filter", "desired-state=running", "--format", "{{.DesiredState}}", "db")
	n.waitPrints(rows, "exec", "db.1", "cat", "/kept/file")
}

// TestImageVolumeLasts follows the files in an image's VOLUME through an update, a restart and a restore.
func TestImageVolumeLasts(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	n.serveStore()
	n.replaceStore("row", "--update-order=start-first")
	if tasks := strings.Fields(n.must("service", "ps", "-q", "db")); len(tasks) != 2 {
		t.Errorf("an update has made the tasks %v", tasks)
	}
	n.waitMentions(n.must("volume", "ls", "-q", "--filter", "label=ovnd.slot=db.1"), "system", "df", "-v")
	n.down()
	n.upAgain()
	n.waitPrints("row", "exec", "db.1", "cat", "/kept/file")

	file, images := filepath.Join(t.TempDir(), "swarm.tar.gz"), filepath.Join(t.TempDir(), "images.tar")
	out, err := os.Create(file)
	if err != nil || out.Chmod(0o644) != nil {
		t.Fatal(err)
	}
	defer out.Close()
	var said strings.Builder
	cmd := n.command(t.Context(), "swarm", "backup", "-")
	cmd.Stdout, cmd.Stderr = out, &said
	const advice = "image save -o images.tar team/app:1"
	if err := n.host.Do(cmd.Run); err != nil || !strings.Contains(said.String(), advice) {
		t.Fatalf("backup: %v: %s", err, &said)
	}
	if info, _ := out.Stat(); info.Mode() != 0o600 {
		t.Errorf("the archive has the mode %v", info.Mode())
	}
	n.must("image", "save", "-o", images, "team/app:1")
	n.down()
	restored := restoredNode(newNode(t, n.host, "restored", n.addr), file)
	if !strings.Contains(restored.said(), advice) {
		t.Errorf("the restore does not name the image: %s", restored.said())
	}
	restored.must("image", "load", "-i", images)
	restored.waitPrints("row", "exec", "db.1", "cat", "/kept/file")
}

// TestImageVolumeAcrossReleases upgrades a node whose task has its VOLUME in its container's directory, and goes back.
func TestImageVolumeAcrossReleases(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	testImageVolumeAcrossReleases(t)
}

// TestImageVolumeAcrossDisks is the same with containers on another file system than volumes.
func TestImageVolumeAcrossDisks(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	dir, err := os.MkdirTemp("/dev/shm", "ovnd-") //nolint:usetesting // TempDir is beside the state directory
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { image.RemoveTree(dir) })
	testImageVolumeAcrossReleases(t, "--image-dir", dir)
}

func testImageVolumeAcrossReleases(t *testing.T, flags ...string) {
	earlier := newestRelease(t)
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(earlier, flags...)
	task := n.serveStore()
	n.upgrade()
	n.waitSucceeds("exec", "db.1", "sh", "-c", "echo more >>/kept/file")
	if now := n.must("service", "ps", "-q", "db"); now != task {
		t.Fatalf("the upgrade has replaced task %s: %s", task, now)
	}
	n.replaceStore("row\nmore")
	n.replaceBy(earlier)
	n.waitPrints("row\nmore", "exec", "db.1", "cat", "/kept/file")
	n.upgrade()
	n.replaceStore("row\nmore")
}
