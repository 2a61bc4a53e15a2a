package apiserver

import (
	"bufio"
	"bytes"
	"context"
	"net/http"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/moby/moby/api/types/build"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/registry"
	"github.com/moby/moby/api/types/system"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
)

// systemAPI serves /_ping, /version, /info and /events.
type systemAPI struct {
	*Server
	swarm   SwarmState
	visible ContainerBackend // the containers that Docker's clients see
}

func (a *systemAPI) routes() []router.Route {
	return []router.Route{
		router.NewGetRoute("/_ping", a.ping),
		router.NewHeadRoute("/_ping", a.ping),
		router.NewGetRoute("/version", a.version),
		router.NewGetRoute("/info", a.info),
		router.NewGetRoute("/events", a.followEvents),
	}
}

func (a *systemAPI) ping(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	h := w.Header()
	h.Set("Cache-Control", "no-cache, no-store, must-revalidate")
	h.Set("Pragma", "no-cache")
	h.Set("Swarm", a.swarm.Status())
	h.Set("Builder-Version", string(build.BuilderBuildKit))
	h.Set("Content-Type", "text/plain; charset=utf-8")
	if r.Method == http.MethodHead {
		h.Set("Content-Length", "0")
		return nil
	}
	_, _ = w.Write([]byte("OK")) // it fails if the client has disconnected
	return nil
}

func (a *systemAPI) version(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
	sys := a.system.System()
	kernel := kernelVersion()
	return httputils.WriteJSON(w, http.StatusOK, system.VersionResponse{
		Platform:      system.PlatformInfo{Name: "ovnd"},
		Version:       sys.Version,
		APIVersion:    apicore.APIVersion,
		MinAPIVersion: apicore.MinAPIVersion,
		Os:            runtime.GOOS,
		Arch:          runtime.GOARCH,
		GitCommit:     sys.Commit,
		GoVersion:     runtime.Version(),
		KernelVersion: kernel,
		BuildTime:     sys.BuildTime,
		Components: []system.ComponentVersion{{
			// The docker CLI adds a component of this name if the response has none.
			Name:    "Engine",
			Version: sys.Version,
			Details: map[string]string{
				"ApiVersion":    apicore.APIVersion,
				"MinAPIVersion": apicore.MinAPIVersion,
				"GoVersion":     runtime.Version(),
				"GitCommit":     sys.Commit,
				"BuildTime":     sys.BuildTime,
				"Os":            runtime.GOOS,
				"Arch":          runtime.GOARCH,
				"KernelVersion": kernel,
				"Experimental":  "false",
			},
		}},
	})
}

func (a *systemAPI) info(ctx context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
	sys := a.system.System()
	info := engineInfo(sys)
	info.NEventsListener, info.Swarm = model.Subscribers(a.events), a.swarm.Info(ctx)
	countContainers(&info, a.visible.Containers())
	images, err := a.images.List()
	if err != nil {
		return err
	}
	info.Images = len(images)
	info.Warnings = append(info.Warnings, info.Swarm.Warnings...)
	if versions.LessThan(httputils.VersionFromContext(ctx), "1.50") {
		return httputils.WriteJSON(w, http.StatusOK, legacyInfo{
			Info: info, BridgeNfIptables: true, BridgeNfIP6tables: true,
			ContainerdCommit: legacyCommit{}, RuncCommit: legacyCommit{}, InitCommit: legacyCommit{},
		})
	}
	return httputils.WriteJSON(w, http.StatusOK, info)
}

// legacyInfo has fields for clients before API version 1.50. Old CLIs print warnings
// unless the first two are true; ovnd's networks do not depend on them.
type legacyInfo struct {
	system.Info
	BridgeNfIptables                         bool
	BridgeNfIP6tables                        bool `json:"BridgeNfIp6tables"`
	ContainerdCommit, RuncCommit, InitCommit legacyCommit
}

type legacyCommit struct{ ID, Expected string }

// noLimits is the warning of `docker info` if no limits work. It also prevents old CLIs
// from printing one warning per kind of limit.
const noLimits = "WARNING: Limits of memory, CPU time and processes have no effect"

// Runtimes are the names that clients may use for the only runtime, the default first:
// the names that every Docker engine has, and ovnd's own.
var Runtimes = []string{"runc", "io.containerd.runc.v2", "ovnd"}

func runtimes() map[string]system.RuntimeWithStatus {
	list := make(map[string]system.RuntimeWithStatus, len(Runtimes))
	for _, name := range Runtimes {
		list[name] = system.RuntimeWithStatus{Path: "ovnd"}
	}
	return list
}

// engineInfo describes the node without its containers.
func engineInfo(sys System) system.Info {
	info := system.Info{
		ID:           sys.ID,
		Name:         sys.Hostname,
		Driver:       "overlayfs",
		DriverStatus: [][2]string{{"userxattr", "true"}},
		Plugins: system.PluginsInfo{
			Volume: []string{"local"}, Network: []string{"bridge", "host", "null", "overlay"}, Log: []string{"json-file", "local", "none"},
		},
		IPv4Forwarding:     true, // ovnd forwards in user space, so the kernel's setting does not matter
		NGoroutines:        runtime.NumGoroutine(),
		LoggingDriver:      "json-file",
		CgroupDriver:       "none",
		CgroupVersion:      cgroupVersion(),
		IndexServerAddress: "https://index.docker.io/v1/",
		RegistryConfig:     registryConfig(sys.Registries),
		Labels:             append([]string{}, sys.Labels...),
		Runtimes:           runtimes(),
		DefaultRuntime:     Runtimes[0],
		SystemTime:         time.Now().Format(time.RFC3339Nano),
		KernelVersion:      kernelVersion(),
		OperatingSystem:    operatingSystem(),
		OSType:             runtime.GOOS,
		Architecture:       machine(),
		NCPU:               runtime.NumCPU(),
		MemTotal:           memTotal(),
		DockerRootDir:      sys.StateDir,
		ServerVersion:      sys.Version,
		SecurityOptions:    []string{"name=userns"},
		// Containers survive the node's restart.
		LiveRestoreEnabled: true,
	}
	if len(sys.Controllers) == 0 {
		info.Warnings = []string{noLimits}
	}
	info.MemoryLimit = slices.Contains(sys.Controllers, "memory")
	info.SwapLimit = info.MemoryLimit
	info.CPUCfsQuota = slices.Contains(sys.Controllers, "cpu")
	info.CPUCfsPeriod, info.CPUShares = info.CPUCfsQuota, info.CPUCfsQuota
	info.CPUSet = true // the scheduler does it, without a cgroup
	info.PidsLimit = slices.Contains(sys.Controllers, "pids")
	if os.Geteuid() != 0 {
		info.SecurityOptions = append(info.SecurityOptions, "name=rootless")
	}
	if fds, err := os.ReadDir("/proc/self/fd"); err == nil {
		info.NFd = len(fds)
	}
	return info
}

// registryConfig describes the settings for registries.
func registryConfig(r image.Registries) *registry.ServiceConfig {
	mirrors := make([]string, 0, len(r.Mirrors))
	for _, m := range r.Mirrors {
		mirrors = append(mirrors, "https://"+m+"/")
	}
	c := &registry.ServiceConfig{
		InsecureRegistryCIDRs: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128")},
		IndexConfigs:          map[string]*registry.IndexInfo{"docker.io": {Name: "docker.io", Mirrors: mirrors, Secure: true, Official: true}},
		Mirrors:               mirrors,
	}
	for _, name := range r.Insecure {
		if addrs, err := netip.ParsePrefix(name); err == nil {
			c.InsecureRegistryCIDRs = append(c.InsecureRegistryCIDRs, addrs)
		} else {
			c.IndexConfigs[name] = &registry.IndexInfo{Name: name, Mirrors: []string{}}
		}
	}
	return c
}

// countContainers sets the numbers of running, paused and other containers.
func countContainers(info *system.Info, list []model.Container) {
	info.Containers = len(list)
	for _, c := range list {
		switch c.State.Status {
		case container.StateRunning:
			info.ContainersRunning++
		case container.StatePaused:
			info.ContainersPaused++
		}
	}
	info.ContainersStopped = len(list) - info.ContainersRunning - info.ContainersPaused
}

func cgroupVersion() string {
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err != nil {
		return "1"
	}
	return "2"
}

func kernelVersion() string { return uname(func(u *unix.Utsname) []byte { return u.Release[:] }) }
func machine() string       { return uname(func(u *unix.Utsname) []byte { return u.Machine[:] }) }

func uname(field func(*unix.Utsname) []byte) string {
	var u unix.Utsname
	if unix.Uname(&u) != nil {
		return ""
	}
	return unix.ByteSliceToString(field(&u))
}

// operatingSystem is PRETTY_NAME of os-release(5).
func operatingSystem() string {
	for _, path := range []string{"/etc/os-release", "/usr/lib/os-release"} {
		b, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		lines := bufio.NewScanner(bytes.NewReader(b))
		for lines.Scan() {
			if v, ok := strings.CutPrefix(lines.Text(), "PRETTY_NAME="); ok {
				if plain, err := strconv.Unquote(v); err == nil {
					return plain
				}
				return v
			}
		}
	}
	return "Linux"
}

// memTotal is the machine's memory in bytes, 0 if unknown.
func memTotal() int64 {
	var si unix.Sysinfo_t
	if unix.Sysinfo(&si) != nil {
		return 0
	}
	return int64(si.Totalram) * int64(si.Unit)
}
