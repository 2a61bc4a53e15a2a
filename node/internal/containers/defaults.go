package containers

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/docker/go-units"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/container/confine"
	"github.com/ovnd/ovnd/node/internal/images"
)

// logDrivers are the accepted names of log drivers. All mean the same log; with "none"
// clients cannot read it.
var logDrivers = []string{"json-file", "local", "none"}

// complete sets the defaults that `inspect` shows, and checks the options that Docker's
// clients leave to the engine. The warnings name options that have no effect.
func (s *Store) complete(rec *record, imageLabels map[string]string) (warnings []string, err error) {
	cfg, hc := rec.Config, rec.HostConfig
	if warnings, err = s.checkOptions(rec, imageLabels); err != nil {
		return nil, err
	}
	if cfg.Hostname == "" && !hc.NetworkMode.IsContainer() {
		if hc.NetworkMode == network.NetworkHost || hc.UTSMode.IsHost() {
			cfg.Hostname, _ = os.Hostname()
		}
		cfg.Hostname = cmp.Or(cfg.Hostname, rec.ID[:12])
	}
	if cfg.WorkingDir != "" {
		cfg.WorkingDir = path.Clean(cfg.WorkingDir)
	}
	hc.RestartPolicy.Name = cmp.Or(hc.RestartPolicy.Name, container.RestartPolicyDisabled)
	hc.LogConfig.Type = cmp.Or(hc.LogConfig.Type, logDrivers[0])
	if hc.LogConfig.Config == nil {
		hc.LogConfig.Config = map[string]string{}
	}
	hc.ShmSize = cmp.Or(hc.ShmSize, 64<<20)
	hc.IpcMode = cmp.Or(hc.IpcMode, container.IPCModePrivate)
	if other := s.named(hc.IpcMode.Container()); other != nil { // Docker shows its ID
		hc.IpcMode = container.IpcMode("container:" + other.id)
	}
	hc.CgroupnsMode = cmp.Or(hc.CgroupnsMode, container.CgroupnsModePrivate)
	hc.Runtime = cmp.Or(hc.Runtime, apiserver.Runtimes[0])
	completePaths(hc)
	if hc.PortBindings == nil {
		hc.PortBindings = network.PortMap{}
	}
	if hc.Memory > 0 && hc.MemorySwap == 0 {
		hc.MemorySwap = 2 * hc.Memory
	}
	if !slices.Contains(apiserver.Runtimes, hc.Runtime) {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage("unknown or invalid runtime name: " + hc.Runtime)
	}
	for name := range hc.Sysctls {
		if !model.IsOwnSysctl(name) {
			return nil, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("sysctl %q: a container can set only %s: leave it out", name, model.OwnSysctls))
		}
		if model.IsIPCSysctl(name) && hc.IpcMode.IsHost() {
			return nil, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("sysctl %q cannot be combined with --ipc host, because it would change the machine", name))
		}
	}
	return append(warnings, ineffective(hc)...), nil
}

// completePaths sets the default for the parts of /proc and /sys that are protected. With
// --security-opt systempaths=unconfined the lists are empty.
func completePaths(hc *container.HostConfig) {
	if hc.Privileged {
		hc.MaskedPaths, hc.ReadonlyPaths = nil, nil
		return
	}
	if hc.MaskedPaths == nil {
		hc.MaskedPaths = confine.MaskedPaths()
	}
	if hc.ReadonlyPaths == nil {
		hc.ReadonlyPaths = confine.ReadonlyPaths()
	}
}

func checkIPC(mode container.IpcMode) error {
	if !mode.Valid() {
		return cerrdefs.ErrInvalidArgument.WithMessage("invalid IPC mode: " + string(mode))
	}
	return nil
}

// ineffective returns a warning for each value of an option that has no effect.
func ineffective(hc *container.HostConfig) (warnings []string) {
	for _, w := range []struct {
		set  bool
		text string
	}{
		{hc.PidMode != "" && !hc.PidMode.IsPrivate(), "Containers see only their own processes: --pid has no effect."},
		{hc.IpcMode.IsContainer(), "A container cannot join the IPC namespace of another: --ipc container has no effect. Mount a volume at /dev/shm in both, or give both --ipc host."},
		{images.CheckVolumeDriver(hc.VolumeDriver) != nil, "ovnd has only the volume driver local: --volume-driver has no effect."},
		{slices.ContainsFunc(hc.CapAdd, isNetAdmin) && hc.NetworkMode.IsHost(), "Only root may change the machine's network: --cap-add NET_ADMIN has no effect with --network host."},
		{slices.ContainsFunc(hc.Devices, isOtherDevice), "Without root ovnd can give containers no device but /dev/net/tun: --device has no effect."},
		{slices.ContainsFunc(hc.Devices, isTUN) && !hasTUN(hc), "A container has /dev/net/tun only with --cap-add NET_ADMIN, and not with --network host: --device has no effect."},
		{propagates(hc), "Mounts that are made later do not propagate between the machine and the container: bind-propagation has no effect."},
		{hc.NetworkMode == network.NetworkHost && len(hc.PortBindings) > 0, "Published ports are discarded when using host network mode"},
		{(hc.NetworkMode == network.NetworkBridge) && len(hc.Links) > 0, "Links on the default bridge network are deprecated and will be removed in a future release. Use a custom network instead."},
	} {
		if w.set {
			warnings = append(warnings, w.text)
		}
	}
	return warnings
}

// propagates reports whether a bind mount should pass on later mounts.
func propagates(hc *container.HostConfig) bool {
	other := func(p mount.Propagation) bool {
		return slices.Contains(mount.Propagations, p) && p != mount.PropagationPrivate && p != mount.PropagationRPrivate
	}
	return slices.ContainsFunc(hc.Mounts, func(m mount.Mount) bool { return m.BindOptions != nil && other(m.BindOptions.Propagation) }) ||
		slices.ContainsFunc(hc.Binds, func(spec string) bool {
			options := spec[strings.LastIndexByte(spec, ':')+1:]
			return slices.ContainsFunc(strings.Split(options, ","), func(o string) bool { return other(mount.Propagation(o)) })
		})
}

func isNetAdmin(capability string) bool {
	return strings.TrimPrefix(strings.ToUpper(capability), "CAP_") == "NET_ADMIN"
}

func isTUN(d container.DeviceMapping) bool {
	const tun = "/dev/net/tun"
	return d.PathOnHost == tun && cmp.Or(d.PathInContainer, tun) == tun
}

func isOtherDevice(d container.DeviceMapping) bool { return !isTUN(d) }

// hasTUN reports whether a container gets /dev/net/tun, which comes with NET_ADMIN.
func hasTUN(hc *container.HostConfig) bool {
	adds := func(capability string) bool { return isNetAdmin(capability) || strings.EqualFold(capability, "ALL") }
	return (hc.Privileged || slices.ContainsFunc(hc.CapAdd, adds)) && !hc.NetworkMode.IsHost()
}

// Limits of a container's log without --log-opt max-size. Docker keeps all.
const (
	storedLogSize  = 64 << 20
	storedLogFiles = 16
)

// logLimits reads the options of Docker's json-file driver.
func logLimits(l container.LogConfig) (limits model.LogLimits) {
	limits.MaxSize, _ = units.RAMInBytes(l.Config["max-size"])
	if limits.MaxSize <= 0 {
		return model.LogLimits{MaxSize: storedLogSize, MaxFiles: storedLogFiles}
	}
	limits.MaxFiles, _ = strconv.Atoi(l.Config["max-file"]) // 0: the default
	return limits
}
