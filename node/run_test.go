package node

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/internal/cluster"
)

// Tasks may need a restarted manager before it can answer requests for the swarm. `ovnd up`
// must not return then: it would call the manager a worker.
func TestReadyWithSwarm(t *testing.T) {
	dir := t.TempDir()
	cfg := cluster.Config{StateDir: filepath.Join(dir, "swarm"), ControlSocket: filepath.Join(dir, "run", "s")}
	c, err := cluster.New(cfg, nil, nil, nil, nil, nil) // it never runs
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	n := &Node{cluster: c, stopping: make(chan struct{}), log: slog.New(slog.DiscardHandler)}
	n.Down()
	n.serve(t.Context(), &subsystems{}, func() { t.Error("the node is ready before its swarm") })
}
