package containers

import (
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/images"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// Each option of which the node refuses some values, or warns about them, has a sample
// here, and the client gets the answer when the container is created.
func TestCheckedOptions(t *testing.T) {
	dir := t.TempDir()
	im, err := images.Open(&config.Config{Log: slog.New(slog.DiscardHandler)}, &config.Folders{RunDir: dir, ImageDir: dir})
	if err != nil {
		t.Fatal(err)
	}
	host := func(edit func(*container.HostConfig)) func(*record) {
		return func(rec *record) { edit(rec.HostConfig) }
	}
	mounts := func(m mount.Mount) func(*record) {
		m.Target = "/m"
		return host(func(hc *container.HostConfig) { hc.Mounts = []mount.Mount{m} })
	}
	driver := func(d mount.Driver) func(*record) {
		return mounts(mount.Mount{Type: mount.TypeVolume, VolumeOptions: &mount.VolumeOptions{DriverConfig: &d}})
	}
	samples := map[string]struct {
		edit func(*record)
		want string // part of an error or a warning
	}{
		"container.HostConfig.VolumeDriver": {host(func(hc *container.HostConfig) { hc.VolumeDriver, hc.Binds = "far", []string{"new:/m"} }), `plugin "far" not found`},
		"container.HostConfig.VolumesFrom":  {host(func(hc *container.HostConfig) { hc.VolumesFrom = []string{"nosuch"} }), "No such container: nosuch"},
		"container.HostConfig.CgroupnsMode": {host(func(hc *container.HostConfig) { hc.CgroupnsMode = "x" }), "invalid cgroup namespace mode: x"},
		"container.HostConfig.IpcMode":      {host(func(hc *container.HostConfig) { hc.IpcMode = "x" }), "invalid IPC mode: x"},
		"container.HostConfig.PidMode":      {host(func(hc *container.HostConfig) { hc.PidMode = "x" }), "invalid PID mode: x"},
		"container.HostConfig.UTSMode":      {host(func(hc *container.HostConfig) { hc.UTSMode = "x" }), "invalid UTS mode: x"},
		"container.HostConfig.UsernsMode":   {host(func(hc *container.HostConfig) { hc.UsernsMode = "x" }), "invalid user namespace mode: x"},
		"container.HostConfig.Links":        {host(func(hc *container.HostConfig) { hc.Links = []string{"nosuch:x"} }), "No such container: nosuch"},
		"container.HostConfig.OomScoreAdj":  {host(func(hc *container.HostConfig) { hc.OomScoreAdj = -1000 }), "--oom-score-adj -1000 has no effect"},
		"container.HostConfig.SecurityOpt":  {host(func(hc *container.HostConfig) { hc.SecurityOpt = []string{"seccomp={"} }), "seccomp profile"},
		"container.HostConfig.Sysctls":      {host(func(hc *container.HostConfig) { hc.Sysctls = map[string]string{"vm.swappiness": "1"} }), `sysctl "vm.swappiness"`},
		"container.HostConfig.Runtime":      {host(func(hc *container.HostConfig) { hc.Runtime = "x" }), "unknown or invalid runtime name: x"},
		"container.LogConfig.Type":          {host(func(hc *container.HostConfig) { hc.LogConfig.Type = "syslog" }), "no log driver named 'syslog'"},
		"container.LogConfig.Config": {host(func(hc *container.HostConfig) {
			hc.LogConfig.Config = map[string]string{"tag": "x"}
		}), "--log-opt tag has no effect"},
		"container.Resources.Devices": {host(func(hc *container.HostConfig) {
			hc.Devices = []container.DeviceMapping{{PathOnHost: "/dev/net/tun"}}
		}), "only with --cap-add NET_ADMIN"},
		"container.Resources.CpusetCpus": {host(func(hc *container.HostConfig) { hc.CpusetCpus = "1023" }), "Requested CPUs are not available"},
		"mount.Mount.Type":               {mounts(mount.Mount{Type: "image"}), "the supported types are"},
		"mount.BindOptions.Propagation":  {mounts(mount.Mount{Type: mount.TypeBind, Source: "/", BindOptions: &mount.BindOptions{Propagation: "shared"}}), "bind-propagation has no effect"},
		"mount.Driver.Name":              {driver(mount.Driver{Name: "far"}), `plugin "far" not found`},
		"mount.Driver.Options":           {driver(mount.Driver{Options: map[string]string{"type": "nfs"}}), "type=nfs is not supported"},
		"mount.TmpfsOptions.Options":     {mounts(mount.Mount{Type: mount.TypeTmpfs, TmpfsOptions: &mount.TmpfsOptions{Options: [][]string{{"mpol", "bind"}}}}), `"mpol=bind"`},
		"network.EndpointSettings.DriverOpts": {func(rec *record) {
			rec.Networks = map[string]*network.EndpointSettings{"bridge": {DriverOpts: map[string]string{"com.docker.network.endpoint.sysctls": "x"}}}
		}, "com.docker.network.endpoint.sysctls has no effect"},
	}
	for _, name := range dockerfields.Container.Checked() {
		s, ok := samples[name]
		if !ok {
			t.Errorf("%s has no sample", name)
			continue
		}
		c := &Store{cfg: Config{Images: im, Runner: &workload.Runner{}}}
		rec := &record{ID: model.NewID(), Config: &container.Config{}, HostConfig: &container.HostConfig{NetworkMode: network.NetworkBridge}}
		s.edit(rec)
		answers, err := c.complete(rec, nil)
		if err == nil {
			_, err = c.resolveMounts(rec)
		}
		if err != nil {
			answers = append(answers, err.Error())
		}
		if !slices.ContainsFunc(answers, func(a string) bool { return strings.Contains(a, s.want) }) {
			t.Errorf("%s: %q, want %q", name, answers, s.want)
		}
		delete(samples, name)
	}
	for name := range samples {
		t.Errorf("the table does not say that %s is checked", name)
	}
}

// An option whose loss costs neither data nor protection gets a warning. Released versions have
// accepted these.
func TestHarmlessOptionsAreAccepted(t *testing.T) {
	linkLocal := &network.EndpointSettings{IPAMConfig: &network.EndpointIPAMConfig{LinkLocalIPs: []netip.Addr{netip.MustParseAddr("169.254.8.8")}}}
	rec := &record{ID: model.NewID(), Config: &container.Config{}, Networks: map[string]*network.EndpointSettings{"bridge": linkLocal}, HostConfig: &container.HostConfig{
		VolumeDriver: "foo", StorageOpt: map[string]string{"size": "1G"}, IpcMode: "container:db", SecurityOpt: []string{"writable-cgroups=true"},
		CPURealtimePeriod: 1000, CPURealtimeRuntime: 500, LogConfig: container.LogConfig{Config: map[string]string{"tag": "x"}},
	}}
	s := &Store{cfg: Config{Runner: &workload.Runner{}}}
	warnings, err := s.complete(rec, nil)
	if err == nil {
		_, err = s.resolveMounts(rec)
	}
	if err != nil {
		t.Fatal(err)
	}
	for option := range strings.FieldsSeq("--volume-driver --storage-opt --link-local-ip --cpu-rt-period --ipc writable-cgroups --log-opt") {
		if !strings.Contains(strings.Join(warnings, " "), option) {
			t.Errorf("no warning about %s in %q", option, warnings)
		}
	}
}

func TestRulesAreRefused(t *testing.T) {
	config := &container.Config{Labels: map[string]string{"ovnd.allow.80": "web"}}
	rec := &record{Config: config, HostConfig: &container.HostConfig{NetworkMode: network.NetworkBridge}}
	if _, err := new(Store).checkOptions(rec, nil); err == nil || !strings.Contains(err.Error(), "only services have rules") {
		t.Errorf("a container with a rule: %v", err)
	}
}

// As in Docker, inspect shows the ID of the container that --ipc names.
func TestIPCModeHasID(t *testing.T) {
	s := newTestStore(t)
	first := s.create("true", func(c *apiserver.CreateContainer) { c.Name = "first" })
	id := s.create("true", func(c *apiserver.CreateContainer) { c.HostConfig.IpcMode = "container:first" })
	if mode := s.inspect(id).Stored.HostConfig.IpcMode; mode.Container() != first {
		t.Errorf("mode %s", mode)
	}
}

// A label of SELinux would confine a container, so it is not dropped.
func TestSELinuxLabelIsRefused(t *testing.T) {
	for option, isRefused := range map[string]bool{"label=level:s0:c1": true, "label=disable": false} {
		if _, err := setSecurityOption(new(model.Task), option); (err != nil) != isRefused {
			t.Errorf("%s: %v", option, err)
		}
	}
}
