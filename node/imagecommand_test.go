package node

import (
	"archive/tar"
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/sandbox"
)

// TestFailedTaskReleasesImage: the swarm starts a task that this node cannot run again and
// again. None of the attempts may keep the image.
func TestFailedTaskReleasesImage(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("OVND_IMAGE_KIND", "copy")
	im, err := images.Open(&config.Config{Log: slog.New(slog.DiscardHandler)}, &config.Folders{RunDir: dir, ImageDir: dir})
	if err != nil {
		t.Fatal(err)
	}
	var files bytes.Buffer
	if err := tar.NewWriter(&files).Close(); err != nil {
		t.Fatal(err)
	}
	img, err := im.Import(t.Context(), &files, api.ImportImage{Name: "docker.io/library/img:latest", Changes: []string{"CMD sh"}})
	if err != nil {
		t.Fatal(err)
	}
	unpacked := filepath.Join(dir, "images", "layers-copy", img.Layers[0].Digest.Hex)
	if err := os.MkdirAll(unpacked, 0o700); err != nil { // the store finds the layer there
		t.Fatal(err)
	}
	task := &cluster.Task{Image: "img", Mounts: []cluster.TaskMount{
		{Type: cluster.MountVolume, Target: "/data"}, {Source: filepath.Join(dir, "missing"), Target: "/mnt"},
	}}
	if err := (&taskRunner{images: im}).prepareImage(t.Context(), "c1", task, new(sandbox.Task)); err == nil {
		t.Fatal("a task with a missing mount was prepared")
	}
	if im.Of("c1") != nil {
		t.Error("the image is still in use")
	}
	if _, err := os.Stat(im.FilesDir("c1")); !os.IsNotExist(err) {
		t.Errorf("the container's folder is left: %v", err)
	}
	if removed, _, err := im.Prune(func(*image.Image) bool { return true }); err != nil || len(removed) == 0 {
		t.Errorf("prune removes %v, error %v; want the image", removed, err)
	}
}
