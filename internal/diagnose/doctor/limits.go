//go:build linux

package doctor

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/host/stoplimit"
	"github.com/ovnd/ovnd/internal/sandbox/cgroup"
)

// limits checks whether a node enforces the CPU and memory limits of services.
func (h *host) limits() diagnose.Finding {
	pid := os.Getpid()
	if h.cfg.NodePID != 0 {
		pid = h.cfg.NodePID
	}
	if c := cgroup.Find("/proc/" + strconv.Itoa(pid)).Controllers(); len(c) > 0 {
		return ok("limits", "of services are enforced: %s", strings.Join(c, ", "))
	}
	remedy := ""
	if h.userSystemd() {
		remedy = "to enforce them, let systemd start the node: ovnd enable, or once: systemd-run --user --scope -p Delegate=yes ovnd up"
	}
	return warn("limits", remedy, "CPU and memory limits of services have no effect: this node has no cgroup of its own")
}

// shutdown warns if systemd would kill a node of this user before its tasks have stopped.
func (h *host) shutdown(ctx context.Context) []diagnose.Finding {
	if !h.userSystemd() {
		return nil
	}
	if warning, remedy := stoplimit.Check(ctx); warning != "" {
		return []diagnose.Finding{warn("shutdown", remedy, "%s", warning)}
	}
	return nil
}

// userSystemd reports whether systemd runs services of this user, so that its commands work.
func (h *host) userSystemd() bool {
	_, err := os.Stat(filepath.Join(cmp.Or(os.Getenv("XDG_RUNTIME_DIR"), "/run/user/"+strconv.Itoa(os.Getuid())), "systemd/private"))
	return h.container == "" && err == nil
}
