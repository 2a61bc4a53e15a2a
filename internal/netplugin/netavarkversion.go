package netplugin

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"time"
)

// netavarkDirs are Podman's default directories for its helpers (containers.conf(5)).
var netavarkDirs = []string{"/usr/local/libexec/podman", "/usr/local/lib/podman", "/usr/libexec/podman", "/usr/lib/podman"}

// CheckNetavark returns an error that tells what to do if Podman's netavark has no plugins, as
// before version 1.6.
func CheckNetavark(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for _, dirPath := range netavarkDirs {
		out, err := exec.CommandContext(ctx, filepath.Join(dirPath, "netavark"), "--version").Output()
		if err != nil {
			continue // not there
		}
		var major, minor int
		if _, err := fmt.Sscanf(string(out), "netavark %d.%d", &major, &minor); err != nil || major > 1 || major == 1 && minor >= 6 {
			return nil
		}
		return fmt.Errorf(`this Podman's netavark %d.%d cannot use plugins, which need 1.6. Let Podman use CNI instead, then run this command again:

  mkdir -p ~/.config/containers/containers.conf.d && printf '[network]\nnetwork_backend = "cni"\n' >~/.config/containers/containers.conf.d/cni.conf

CNI's own plugins must be installed (Debian: containernetworking-plugins). Create Podman's containers and networks again, because CNI does not know those of netavark`, major, minor)
	}
	return nil
}
