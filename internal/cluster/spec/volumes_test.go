package spec

import (
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

func TestWarnOtherVolumes(t *testing.T) {
	with := func(kind swarmapi.Mount_MountType, source, target string) *swarmapi.ServiceSpec {
		c := &swarmapi.ContainerSpec{Mounts: []swarmapi.Mount{{Type: kind, Source: source, Target: target}}}
		return &swarmapi.ServiceSpec{Task: swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: c}}}
	}
	old := with(swarmapi.MountTypeVolume, "prod", "/data/")
	for s, want := range map[*swarmapi.ServiceSpec]string{
		with(swarmapi.MountTypeVolume, "prod", "/data"):      "",
		with(swarmapi.MountTypeVolume, "other", "/other"):    "",
		with(swarmapi.MountTypeVolume, "prod-data", "/data"): "/data changes from volume prod to volume prod-data",
		with(swarmapi.MountTypeVolume, "", "/data"):          "from volume prod to an empty mount",
		with(swarmapi.MountTypeBind, "/srv", "/data"):        "from volume prod to /srv",
	} {
		got := strings.Join(warnOtherVolumes(old, s), "\n")
		if !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("want %q, got %q", want, got)
		}
	}
}
