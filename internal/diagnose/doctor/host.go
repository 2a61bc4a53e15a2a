//go:build linux

package doctor

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/ovnd/ovnd/internal/diagnose"
)

// A host is the machine that is checked.
type host struct {
	cfg Config
	// root is the directory that contains /proc, /sys and /dev: "/", except in tests.
	root string
	// container is the container engine, or "" outside of a container.
	container string
}

func newHost(cfg Config) *host {
	h := &host{cfg: cfg.withDefaults(), root: "/"}
	h.container = h.findContainer()
	return h
}

// maxRead limits the bytes that are read of a file.
const maxRead = 4 << 20

// read returns a file's text without surrounding white space, or "" if it cannot be
// read.
func (h *host) read(path string) string {
	f, err := os.Open(filepath.Join(h.root, path))
	if err != nil {
		return ""
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxRead))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

func (h *host) exists(path string) bool {
	_, err := os.Stat(filepath.Join(h.root, path))
	return err == nil
}

func (h *host) proc() fs.FS { return os.DirFS(filepath.Join(h.root, "proc")) }

// ovndContainer is the engine of ovnd's own containers. They have no TUN device.
const ovndContainer = "ovnd"

func (h *host) findContainer() string {
	groups := h.read("proc/1/cgroup")
	switch {
	case h.read("proc/2/comm") == "kthreadd":
		return "" // kernel threads are visible: no container, whatever files an image left
	case strings.HasPrefix(h.read("proc/1/cmdline"), "ovnd-init\x00"), strings.Contains(h.read("proc/self/mountinfo"), " - tmpfs ovnd "):
		return ovndContainer // before Docker, because these have .dockerenv too
	case os.Getenv("KUBERNETES_SERVICE_HOST") != "", strings.Contains(groups, "kubepods"):
		return "Kubernetes"
	case h.exists("run/.containerenv"):
		return "Podman"
	case h.exists(".dockerenv"), strings.Contains(groups, "docker"):
		return "Docker"
	case os.Getenv("container") != "":
		return os.Getenv("container")
	}
	return ""
}

// sysctl returns the command that sets a sysctl of the machine, now and after a reboot.
func (h *host) sysctl(name, value string) string {
	return h.sysctls(fmt.Sprintf("%s=%q", name, value))
}

// sysctls is sysctl for several settings of the form NAME=VALUE.
func (h *host) sysctls(settings ...string) string {
	return h.onHost("sudo sysctl -w %s | sudo tee -a /etc/sysctl.d/60-ovnd.conf", strings.Join(settings, " "))
}

// netSysctl returns the command for a sysctl that belongs to a network namespace.
func (h *host) netSysctl(name, value string) string {
	switch h.container {
	case "":
		return h.sysctl(name, value)
	case "Kubernetes":
		return fmt.Sprintf("securityContext of the pod: {sysctls: [{name: %s, value: %q}]}", name, value)
	}
	return fmt.Sprintf("start the container with --sysctl %s=%q", name, value)
}

// onHost returns a command that has to run outside of the container.
func (h *host) onHost(format string, args ...any) string {
	command := fmt.Sprintf(format, args...)
	if h.container != "" {
		return "on the container's host: " + command
	}
	return command
}

func ok(check, format string, args ...any) diagnose.Finding {
	return diagnose.Finding{Check: check, Level: diagnose.OK, Found: fmt.Sprintf(format, args...)}
}

func warn(check, remedy, format string, args ...any) diagnose.Finding {
	return diagnose.Finding{Check: check, Level: diagnose.Warn, Remedy: remedy, Found: fmt.Sprintf(format, args...)}
}

func fail(check, remedy, format string, args ...any) diagnose.Finding {
	return diagnose.Finding{Check: check, Level: diagnose.Fail, Remedy: remedy, Found: fmt.Sprintf(format, args...)}
}
