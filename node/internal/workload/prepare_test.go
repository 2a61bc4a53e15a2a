package workload

import (
	"archive/tar"
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
)

// TestFailedTaskReleasesImage: the swarm starts a task that this node cannot run again and
// again. None of the attempts may keep the image.
func TestFailedTaskReleasesImage(t *testing.T) {
	t.Setenv("OVND_IMAGE_KIND", "copy")
	r := joinedRunner(t)
	im, dir := r.cfg.Images, r.cfg.Folders.ImageDir
	var files bytes.Buffer
	if err := tar.NewWriter(&files).Close(); err != nil {
		t.Fatal(err)
	}
	img, err := im.Import(t.Context(), &files, apiserver.ImportImage{Name: "docker.io/library/img:latest", Changes: []string{"CMD sh"}})
	if err != nil {
		t.Fatal(err)
	}
	unpacked := filepath.Join(dir, "images", "layers-copy", img.Layers[0].Digest.Hex)
	if err := os.MkdirAll(unpacked, 0o700); err != nil { // the store finds the layer there
		t.Fatal(err)
	}
	task := &model.Task{ServiceName: "web", Image: "img@" + img.Digest(), Mounts: []model.TaskMount{
		{Type: model.MountVolume, Target: "/data"}, {Source: filepath.Join(dir, "missing"), Target: "/mnt"},
	}}
	if _, err := r.Prepare(t.Context(), Request{ID: "c1", Spec: task}); err == nil || !strings.Contains(err.Error(), "bind source path does not exist") {
		t.Fatalf("a task with a missing mount: %v", err)
	}
	if im.Of("c1") != nil {
		t.Error("the image is still in use")
	}
	if _, err := os.Stat(im.FilesDir("c1")); !os.IsNotExist(err) {
		t.Errorf("the container's directory is left: %v", err)
	}
	if removed, _, err := im.Prune(func(*image.Image) bool { return true }); err != nil || len(removed) == 0 {
		t.Errorf("prune removes %v, error %v; want the image", removed, err)
	}
}

// TestPrepareChecksUlimits checks that a task is refused before it gets any resources if no
// node could set its limits.
func TestPrepareChecksUlimits(t *testing.T) {
	spec := &model.Task{Command: model.ImageWhoami, Ulimits: []model.Ulimit{{Name: "nofile", Soft: 2, Hard: 1}}}
	if _, err := testRunner(t).Prepare(t.Context(), Request{Spec: spec}); err == nil || !strings.Contains(err.Error(), "--ulimit nofile: the soft limit") {
		t.Error(err)
	}
}
