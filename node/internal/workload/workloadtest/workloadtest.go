// Package workloadtest runs real tasks for tests: sandboxes and images on the networks of one
// node at a loopback address.
package workloadtest

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/images"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/overlay/overlaytest"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// Image has a shell and the other commands of busybox.
const Image = "docker.io/library/busybox:latest"

// Main is the whole body of a TestMain. The test's program is the init of its tasks too.
func Main(m *testing.M) {
	sandbox.MaybeInit()
	image.MaybeUnpack()
	containerfs.MaybeChild()
	os.Exit(m.Run())
}

// A Node is a runner with the parts that it uses.
type Node struct {
	workload.Config
	Runner     *workload.Runner
	Membership *overlay.Membership
	Swarm      *overlaytest.Swarm
	// Wanted has the IDs of the tasks that the managers want to run, as keys.
	Wanted sync.Map
}

// Start returns a node that has Image. Its tasks end with the test.
func Start(tb testing.TB) *Node {
	tb.Helper()
	n := &Node{
		Node: &config.Config{Hostname: "test", Log: slog.New(slog.DiscardHandler)}, Folders: dirs(tb),
		TUN: types.TUNState{Sandboxes: true}, Events: model.NewEventLog(),
	}
	n.Overlay, n.Membership, n.Swarm = overlaytest.Start(tb, n.Events)
	var err error
	n.Images, err = images.Open(n.Node, n.Folders)
	must(tb, err)
	tb.Cleanup(func() { must(tb, n.Images.RemoveTree(n.Folders.StateDir)) })
	_, err = n.Images.Import(tb.Context(), busybox(tb), apiserver.ImportImage{Name: Image, Changes: []string{"ENV PATH=/bin"}})
	must(tb, err)
	n.Runner, err = workload.New(n.Config, n)
	must(tb, err)
	server, err := n.Runner.Listen()
	must(tb, err)
	serving := subsystem.Start(tb.Context(), "sandboxes", server.Run)
	n.Runner.Join(n.Membership, nil)
	tb.Cleanup(func() {
		server.Goodbye()
		must(tb, serving.Stop(time.Minute))
		n.Runner.Leave()
	})
	return n
}

// HasTask implements [workload.Swarm].
func (n *Node) HasTask(taskID string) bool { return n.WantsRunning(taskID) }

// WantsRunning implements [workload.Swarm].
func (n *Node) WantsRunning(taskID string) bool {
	_, wanted := n.Wanted.Load(taskID)
	return wanted
}

// WatchRunning implements [workload.Swarm]. The node is no manager, so it learns nothing.
func (*Node) WatchRunning(context.Context, func(model.RunningTasks)) {}

// dirs returns directories with paths that are short enough for sockets.
func dirs(tb testing.TB) *config.Folders {
	dir, err := os.MkdirTemp("", "ovnd-") //nolint:usetesting // TempDir has the test's name
	must(tb, err)
	paths, err := config.ResolvePaths(dir)
	must(tb, err)
	must(tb, statedir.Paths(paths).Prepare())
	return &config.Folders{Paths: paths, RunDir: dir, ImageDir: dir}
}

// busybox returns the files of Image.
func busybox(tb testing.TB) io.Reader {
	program, err := os.ReadFile(lab.Program(tb, "busybox"))
	must(tb, err)
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	must(tb, w.WriteHeader(&tar.Header{Name: "bin/", Typeflag: tar.TypeDir, Mode: 0o755}))
	for name := range strings.FieldsSeq("sh cat ls sleep test touch httpd") {
		must(tb, w.WriteHeader(&tar.Header{Name: "bin/" + name, Typeflag: tar.TypeSymlink, Linkname: "busybox"}))
	}
	must(tb, w.WriteHeader(&tar.Header{Name: "bin/busybox", Mode: 0o755, Size: int64(len(program))}))
	_, err = w.Write(program)
	must(tb, errors.Join(err, w.Close()))
	return &files
}

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}
