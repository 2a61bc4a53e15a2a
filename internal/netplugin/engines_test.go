package netplugin

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestEngines runs containers of rootless Docker and Podman on networks of two nodes.
// Each engine takes about a minute, most of it waiting. Podman 5, which needs a newer
// Debian than CI has, takes some minutes more.
func TestEngines(t *testing.T) {
	tier.Full(t)
	if os.Geteuid() != 0 {
		t.Skip("it makes users, which takes root")
	}
	ovnd := filepath.Join(t.TempDir(), "ovnd")
	if err := gocmd.BuildOvnd(ovnd); err != nil {
		t.Fatal(err)
	}
	for name, engine := range map[string]struct {
		needs, command []string
		soak           bool
	}{
		"docker": {
			needs:   []string{"dockerd", "docker-compose", "rootlesskit", "slirp4netns", "newuidmap", "busybox"},
			command: []string{"testdata/engines.sh", ovnd, "docker"},
		},
		"podman": {
			needs:   []string{"podman", "runc", "slirp4netns", "newuidmap", "busybox"},
			command: []string{"testdata/engines.sh", ovnd, "podman"},
		},
		"podman5": {needs: []string{"docker", "debootstrap"}, command: []string{"testdata/podman5.sh", ovnd}, soak: true},
	} {
		t.Run(name, func(t *testing.T) {
			if engine.soak {
				tier.Soak(t)
			}
			t.Parallel()
			for _, p := range engine.needs {
				if _, err := exec.LookPath(p); err != nil {
					lab.Lacking(t, "%v", err)
				}
			}
			out, err := exec.CommandContext(t.Context(), engine.command[0], engine.command[1:]...).CombinedOutput()
			if err != nil || strings.Count("\n"+string(out), "\nok ") < 8 {
				t.Errorf("%v", err)
			}
			t.Logf("%s", out)
		})
	}
}
