package statedir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// A node with a /tmp of its own, as under systemd's PrivateTmp, shares /dev/shm with nodes whose runtime directories it
// cannot see.
func TestFlowsOfUnseenNodeStay(t *testing.T) {
	unseen := t.TempDir()
	dir := filepath.Dir(FlowFile(unseen))
	if dir == unseen {
		t.Skip("the flows stay in the runtime directory: it is in memory, or /dev/shm is missing")
	}
	mark, err := MarkInUse(dir, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(unseen); err != nil {
		t.Fatal(err)
	}
	if RemoveFlowFiles(t.TempDir()); !inode.Exists(dir) {
		t.Error("the flows of a running node are gone")
	}
	mark.Close()
	if RemoveFlowFiles(t.TempDir()); inode.Exists(dir) {
		t.Error("the flows of a killed node stay")
	}
}
