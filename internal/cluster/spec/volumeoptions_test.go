package spec

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/model"
)

// The options of a volume have an effect, or are refused with a reason.
func TestLocalVolume(t *testing.T) {
	for _, tt := range []struct {
		kind, device, o string
		want            model.TaskMount
		problem         string
	}{
		{want: model.TaskMount{Type: model.MountVolume}},
		{"none", "/srv/db", "bind", model.TaskMount{Source: "/srv/db"}, ""},
		{"", "/srv/{{.Node.Hostname}}", "rbind,ro", model.TaskMount{Source: "/srv/{{.Node.Hostname}}", ReadOnly: true}, ""},
		{"tmpfs", "tmpfs", "size=64m,mode=700,uid=33,exec", model.TaskMount{Type: model.MountTmpfs, Size: 64 << 20, Mode: 0o700, Tmpfs: "uid=33", Exec: true}, ""},
		{"none", "srv/db", "bind", model.TaskMount{}, "device=srv/db: want the absolute path"},
		{"none", "/srv/db", "bind,shared", model.TaskMount{}, "o=shared is not supported"},
		{"none", "/srv/db", "", model.TaskMount{}, "use type=none,o=bind"},
		{"nfs", ":/export", "addr=192.0.2.1,rw", model.TaskMount{}, "type=nfs is not supported: only root may mount it"},
		{"tmpfs", "", "size=much", model.TaskMount{}, `"size=much"`},
		{"tmpfs", "", "mpol=bind", model.TaskMount{}, `"mpol=bind"`},
	} {
		got, err := LocalVolume(map[string]string{"type": tt.kind, "device": tt.device, "o": tt.o})
		if tt.problem == "" && (err != nil || got != tt.want) || tt.problem != "" && (err == nil || !strings.Contains(err.Error(), tt.problem)) {
			t.Errorf("type=%s,device=%s,o=%s: %+v, %v; want %+v %s", tt.kind, tt.device, tt.o, got, err, tt.want, tt.problem)
		}
	}
	if _, err := LocalVolume(map[string]string{"size": "10G"}); err == nil || !strings.Contains(err.Error(), "size=10G is not supported") {
		t.Errorf("an unknown option: %v", err)
	}
}
