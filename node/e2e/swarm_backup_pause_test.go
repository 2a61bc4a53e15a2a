package e2e

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// withSmallVolumes puts the node's volumes on a file system of 32 MiB.
func (n *node) withSmallVolumes() *node {
	dir := filepath.Join(n.stateDir, "volumes")
	if err := errors.Join(os.Mkdir(dir, 0o755), unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=0755,size=32m")); err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return n
}

// waitNoCopies waits until the node has neither a snapshot nor a staged copy.
func (n *node) waitNoCopies() {
	n.t.Helper()
	eventually.True(n.t, n.name+" has no hidden copy", func() bool {
		found, _ := filepath.Glob(filepath.Join(n.stateDir, "volumes/.*/*")) // the pattern is valid
		return len(found) == 0
	})
}

// TestBackupPauses holds backups of a worker's volume up by not reading them. With room for a snapshot the volume's task
// runs meanwhile. Otherwise it is paused, gets no health checks and no signal, and continues when the client or the
// node is killed.
func TestBackupPauses(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.withSmallVolumes()
	w.withSmallVolumes()
	m.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	m.serve("writer", "--constraint", "node.role==worker", "--mount", "src=big,dst=/data", "--entrypoint", "sh",
		"--health-cmd", `read _ _ state _ </proc/1/stat; [ $state != t ]`, "--health-interval", "10ms", "--health-retries", "1",
		"team/app:1", "-c", "trap exit CONT; : >/data/ready; sleep 10000 & wait")
	task, data := m.must("service", "ps", "-q", "writer"), filepath.Join(w.stateDir, "volumes/big/_data")
	w.waitSucceeds("exec", "writer.1", "cat", "/data/ready")
	expectState := func(state string) { w.waitMentions("(sh) "+state, "exec", "writer.1", "cat", "/proc/1/stat") }

	fillWithFiles(t, data, 0, 14, 1<<20)
	client, archive := startStalledBackup(m, "big")
	expectState("S")
	fillWithFiles(t, data, 14, 15, 3300<<10) // the disk is nearly full
	w.waitNoCopies()
	if io.Copy(io.Discard, archive); client.Wait() == nil {
		t.Error("a backup has succeeded without its snapshot")
	}

	eventually.True(t, "a backup says why it has paused the task", func() bool {
		r := m.run("swarm", "backup", filepath.Join(m.home(), "swarm.tar.gz"))
		return r.code == 0 && strings.Contains(r.stderr, "on node n2, containers were paused until their volumes were written, because the node has no room")
	})
	// The restart comes last: in the lab it puts the node into another user namespace, from which it cannot trace the task.
	for _, interrupt := range []func(client *lab.Process){(*lab.Process).Kill, func(*lab.Process) { w.kill(); w.up() }} {
		client, _ := startStalledBackup(m, "big")
		expectState("t")
		interrupt(client)
		expectState("S")
	}
	if now := m.must("service", "ps", "-q", "writer"); now != task {
		t.Errorf("a backup has replaced task %s: %s", task, now)
	}
}

// TestMoveToFullDisk leaves the volume where it is, and frees the other node's disk.
func TestMoveToFullDisk(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	w.withSmallVolumes()
	m.must("volume", "create", "big")
	fillWithFiles(t, filepath.Join(m.stateDir, "volumes/big/_data"), 0, 40, 1<<20)
	expectRefusal(t, m.run("volume", "move", "big", w.name), "node n2: its disk has no room for volume big")
	w.waitNoCopies()
}

// startStalledBackup returns when a backup has reached the volume, with the rest of the archive.
func startStalledBackup(n *node, volume string) (*lab.Process, io.Reader) {
	unread, out, err := os.Pipe()
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { unread.Close() })
	cmd := n.command(n.t.Context(), "swarm", "backup", "--volume", volume, "-")
	cmd.Stdout = out
	client := n.host.Start(cmd)
	out.Close()
	// Only the volume has this much data, so any pause has begun. An earlier exec could be paused with the task.
	_ = unread.SetReadDeadline(time.Now().Add(patience)) // pipes have deadlines
	if _, err := io.CopyN(io.Discard, unread, 1<<20); err != nil {
		n.t.Fatalf("the backup has not reached the volume: %v", err)
	}
	return client, unread
}
