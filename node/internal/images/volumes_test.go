package images

import (
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/volume"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

// TestVolumeCreated: a volume keeps its time of creation when files are added.
func TestVolumeCreated(t *testing.T) {
	v := Volumes{dir: t.TempDir()}
	if err := v.create("data", map[string]string{"a": "b"}, nil); err != nil {
		t.Fatal(err)
	}
	before, err := v.Get("data")
	if err != nil {
		t.Fatal(err)
	}
	later := time.Now().Add(time.Hour)
	if err := os.Chtimes(before.Mountpoint, later, later); err != nil {
		t.Fatal(err)
	}
	if after, err := v.Get("data"); err != nil || after.CreatedAt != before.CreatedAt || after.Labels["a"] != "b" {
		t.Errorf("%+v, %v; want as before: %+v", after, err, before)
	}
}

// Containers that start at the same time find the options of a volume that one of them
// creates.
func TestVolumeOptionsAtOnce(t *testing.T) {
	v, dirPath := Volumes{dir: t.TempDir()}, t.TempDir()
	options := map[string]string{"type": "none", "o": "bind", "device": dirPath}
	var all errgroup.Group
	for range 16 {
		all.Go(func() error {
			m, err := v.Mount(model.TaskMount{Type: model.MountVolume, Source: "db", Target: "/data", New: &model.NewVolume{Options: options}})
			if err == nil && (m.Type != model.MountBind || m.Source != dirPath) {
				err = fmt.Errorf("the volume is %+v", m)
			}
			return err
		})
	}
	if err := all.Wait(); err != nil {
		t.Error(err)
	}
	if list, err := v.list(); err != nil || len(list) != 1 || !maps.Equal(list[0].Options, options) {
		t.Errorf("%+v, %v", list, err)
	}
	b := volumeBackend{Volumes: v}
	if _, err := b.CreateVolume(volume.CreateRequest{Name: "db", DriverOpts: map[string]string{"type": "tmpfs"}}); !cerrdefs.IsConflict(err) {
		t.Errorf("an existing volume with other options: %v", err)
	}
}

// Clients get an answer for each option of a volume that has no effect.
func TestCheckedVolumeOptions(t *testing.T) {
	b := volumeBackend{dir: t.TempDir()}
	for _, name := range dockerfields.Volume.Checked() {
		req, want := volume.CreateRequest{Name: "v", DriverOpts: map[string]string{"type": "nfs"}}, "type=nfs is not supported"
		if name == "volume.CreateRequest.Driver" {
			req, want = volume.CreateRequest{Name: "v", Driver: "far"}, `plugin "far" not found`
		}
		if _, err := b.CreateVolume(req); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", name, err, want)
		}
	}
}
