package images

import (
	"testing"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/model"
)

func TestTaskRefusesVolumeWithOtherOptions(t *testing.T) {
	im := &Images{Volumes: Volumes{dir: t.TempDir()}}
	if err := im.Volumes.create("data", nil, map[string]string{"type": "tmpfs"}); err != nil {
		t.Fatal(err)
	}
	m := model.TaskMount{Type: model.MountVolume, Source: "data", Target: "/data"}
	if _, err := im.openVolume("", m); err != nil {
		t.Errorf("a mount that only names the volume is refused: %v", err)
	}
	m.New = &model.NewVolume{Labels: map[string]string{"com.docker.stack.namespace": "s"}}
	if _, err := im.openVolume("", m); !cerrdefs.IsConflict(err) {
		t.Errorf("a stack's plain volume is a tmpfs: %v", err)
	}
	if err := im.Volumes.MarkService("data"); err != nil {
		t.Fatal(err)
	}
	if _, err := im.openVolume("", m); err != nil || im.Volumes.Mismatch(m) == "" {
		t.Errorf("a service that has used the volume does not come back with a warning: %v", err)
	}
}
