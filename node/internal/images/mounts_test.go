package images

import (
	"testing"

	"github.com/ovnd/ovnd/internal/model"
)

// As with Docker, an empty volume gets the image's files, and so does an empty subpath of one.
func TestVolumeContent(t *testing.T) {
	im := &Images{Volumes: Volumes{dir: t.TempDir()}}
	for _, m := range []model.TaskMount{{}, {Subpath: "part"}, {NoCopy: true}, {Subpath: "part", NoCopy: true}} {
		m.Type, m.Source, m.Target = model.MountVolume, "data", "/data"
		list, err := im.mounts(t.TempDir(), []model.TaskMount{m})
		if err != nil || len(list) != 1 || list[0].CopyUp == m.NoCopy || list[0].Subpath != m.Subpath {
			t.Errorf("%+v: %+v, %v", m, list, err)
		}
	}
}
