//go:build linux

package doctor

import (
	"crypto/x509"
	"errors"
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/proc/allowance"
)

func TestKernel(t *testing.T) {
	for _, tc := range []struct {
		release string
		level   diagnose.Level
		found   string
		remedy  string
	}{
		{"6.18.44-generic", diagnose.OK, "Linux 6.18.44-generic", ""},
		{"6.2", diagnose.OK, "Linux 6.2", ""},
		{"6.1.0-31-amd64", diagnose.Warn, "(6.2)", "6.2"},
		{"5.10.0", diagnose.Warn, "copies its image", "6.2"},
		{"5.4.0", diagnose.Warn, "older than", "6.2"},
		{"4.15.0", diagnose.Fail, "UDP_SEGMENT", "5.10"},
		{"", diagnose.Warn, "cannot read the version", ""},
		{"next", diagnose.Warn, "cannot read the version", ""},
	} {
		wantFinding(t, kernel(tc.release), tc.level, tc.found, tc.remedy)
	}
}

// The sysctls show why namespaces are forbidden, and each cause has its own remedy.
func TestWhyNoNamespaces(t *testing.T) {
	const docker = "0::/\n1:cpu:/docker/abc\n"
	for _, tc := range []struct {
		name   string
		files  map[string]string
		err    error
		remedy string
	}{
		{"switched off", map[string]string{"proc/sys/user/max_user_namespaces": "0\n"}, unix.ENOSPC, `sudo sysctl -w user.max_user_namespaces="15000"`},
		{"too many", map[string]string{"proc/sys/user/max_user_namespaces": "10\n"}, unix.ENOSPC, `sudo sysctl -w user.max_user_namespaces="15000"`},
		{"Debian", map[string]string{"proc/sys/kernel/unprivileged_userns_clone": "0\n"}, unix.EPERM, `sudo sysctl -w kernel.unprivileged_userns_clone="1"`},
		{"Ubuntu", map[string]string{"proc/sys/kernel/apparmor_restrict_unprivileged_userns": "1\n"}, unix.EACCES, "{ userns, }' | sudo tee /etc/apparmor.d/"},
		{"Docker", map[string]string{"proc/1/cgroup": docker, "proc/self/status": "Seccomp:\t2\n", "proc/self/attr/current": "docker-default (enforce)"}, unix.EPERM, "--security-opt seccomp=unconfined --security-opt apparmor=unconfined;"},
		{"Docker on Ubuntu", map[string]string{"proc/1/cgroup": docker, "proc/sys/kernel/apparmor_restrict_unprivileged_userns": "1"}, unix.EACCES, "host: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns="},
		{"Docker on Debian", map[string]string{"proc/1/cgroup": docker, "proc/sys/kernel/unprivileged_userns_clone": "0"}, unix.EPERM, `on the container's host: sudo sysctl -w kernel.unprivileged_userns_clone="1"`},
		{"Kubernetes", map[string]string{"proc/1/cgroup": "0::/kubepods/x", "proc/self/attr/current": "cri-containerd.apparmor.d (enforce)"}, unix.EACCES, "securityContext: {appArmorProfile: {type: Unconfined}}"},
		{"a filter", map[string]string{"proc/self/status": "Seccomp:\t2\n"}, unix.EPERM, "--security-opt seccomp=unconfined"},
		{"an old kernel", nil, unix.EINVAL, ""},
		{"something else", nil, errors.New("no such file"), ""},
	} {
		h := tree(t, Config{}, tc.files)
		h.container = h.findContainer()
		found, remedy := h.whyNoNamespaces(tc.err)
		wantFinding(t, warn(tc.name, remedy, "%s", found), diagnose.Warn, "", tc.remedy)
	}
}

func TestContainer(t *testing.T) {
	for want, files := range map[string]map[string]string{
		"":           {"proc/1/cgroup": "0::/init.scope\n"},
		"Docker":     {".dockerenv": ""},
		"Podman":     {"run/.containerenv": ""},
		"Kubernetes": {"proc/1/cgroup": "0::/kubepods.slice/x\n", ".dockerenv": ""},
		"ovnd":       {"proc/self/mountinfo": "56 42 0:66 /docker/containers/1/hosts /etc/hosts rw,nosuid,nodev - tmpfs ovnd rw\n", "proc/1/cgroup": "0::/kubepods.slice/x\n", ".dockerenv": ""},
	} {
		h := tree(t, Config{}, files)
		if got := h.findContainer(); got != want {
			t.Errorf("%v: %q, want %q", files, got, want)
		}
		files["proc/2/comm"] = "kthreadd\n"
		if got := tree(t, Config{}, files).findContainer(); got != "" {
			t.Errorf("%v: %q, want none", files, got)
		}
	}
}

func TestRemediesOfContainers(t *testing.T) {
	h := tree(t, Config{}, map[string]string{"proc/sys/net/ipv4/ip_unprivileged_port_start": "1024\n"})
	for container, remedy := range map[string]string{
		"":           `sudo sysctl -w net.ipv4.ip_unprivileged_port_start="80"`,
		"Docker":     `start the container with --sysctl net.ipv4.ip_unprivileged_port_start="80"`,
		"Kubernetes": `sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "80"}]`,
	} {
		h.container = container
		wantFinding(t, h.lowPorts(), diagnose.Warn, "from 1024 on", remedy)
	}
}

func TestMissingDevice(t *testing.T) {
	h := tree(t, Config{Mode: Require}, nil)
	wantFinding(t, h.tunDevice(), diagnose.Fail, "no such file", "modprobe tun")
	h.container = "Docker"
	wantFinding(t, h.tunDevice(), diagnose.Fail, "not in this container", "--device /dev/net/tun")
	h.container = ovndContainer
	wantFinding(t, h.tunDevice(), diagnose.Fail, "not in this container", "")
	h.cfg.Mode = Auto
	h.container = "Kubernetes"
	wantFinding(t, h.tunDevice(), diagnose.Warn, "not in this container", "hostPath")
}

func TestDeviceWithout(t *testing.T) {
	h := tree(t, Config{}, nil)
	for _, tc := range []struct {
		trial tunTrial
		level diagnose.Level
		found string
	}{
		{tunTrial{Open: unix.EACCES}, diagnose.Warn, "does not open"},
		{tunTrial{Create: unix.EPERM}, diagnose.Warn, "no device can be created"},
		{tunTrial{}, diagnose.Warn, "virtio_net_hdr"},
		{tunTrial{VnetHeader: true}, diagnose.Warn, "no segmentation offload"},
		{tunTrial{VnetHeader: true, TSO: true}, diagnose.Warn, "but not for UDP"},
		{tunTrial{VnetHeader: true, TSO: true, USO: true}, diagnose.OK, "(io_uring)"},
		{tunTrial{VnetHeader: true, TSO: true, USO: true, Refuses: true}, diagnose.Warn, "one by one"},
		{tunTrial{VnetHeader: true, TSO: true, USO: true, Ring: unix.EPERM}, diagnose.OK, "(io_uring: operation not permitted)"},
		{tunTrial{VnetHeader: true, TSO: true, USO: true, Ring: unix.EOPNOTSUPP}, diagnose.OK, "Linux 6.4"},
	} {
		if f := h.offloads("tun inside", tc.trial); f.Level != tc.level || !strings.Contains(f.Found, tc.found) {
			t.Errorf("%+v: %+v", tc.trial, f)
		}
	}
	got := h.inside(trial{Proc: unix.EPERM, Sys: unix.EROFS, TUN: tunTrial{VnetHeader: true, TSO: true, USO: true}}, true)
	wantFinding(t, got[0], diagnose.Warn, "process ids", "systempaths=unconfined")
	wantFinding(t, got[1], diagnose.Warn, "below 1024", "systempaths=unconfined")
}

func TestQuota(t *testing.T) {
	for _, tc := range []struct {
		name  string
		files map[string]string
		want  float64
	}{
		{"none", nil, math.Inf(1)},
		{"v2, a parent's", map[string]string{
			"proc/self/cgroup": "0::/a/b\n", "sys/fs/cgroup/a/b/cpu.max": "max 100000\n", "sys/fs/cgroup/a/cpu.max": "50000 100000\n",
		}, 0.5},
		{"v1", map[string]string{
			"proc/self/cgroup": "4:memory:/x\n1:cpu,cpuacct:/x\n", "sys/fs/cgroup/cpu/x/cpu.cfs_quota_us": "150000", "sys/fs/cgroup/cpu/x/cpu.cfs_period_us": "100000",
		}, 1.5},
		{"v1 without", map[string]string{
			"proc/self/cgroup": "1:cpu:/\n", "sys/fs/cgroup/cpu/cpu.cfs_quota_us": "-1", "sys/fs/cgroup/cpu/cpu.cfs_period_us": "100000",
		}, math.Inf(1)},
		{"nonsense", map[string]string{"proc/self/cgroup": "0::/\nx\n", "sys/fs/cgroup/cpu.max": "0 0"}, math.Inf(1)},
	} {
		if got := allowance.ReadCPUQuota(tree(t, Config{}, tc.files).read); got != tc.want {
			t.Errorf("%s: %v, want %v", tc.name, got, tc.want)
		}
	}
	h := tree(t, Config{}, map[string]string{"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/cpu.max": "10000 100000", "sys/fs/cgroup/memory.max": "33554432"})
	wantFinding(t, h.processors(), diagnose.Warn, "allows 0.1", "docker run --cpus")
	wantFinding(t, h.memory(), diagnose.Fail, "32 MiB", "--memory")
}

func TestSpace(t *testing.T) {
	for _, tc := range []struct {
		name    string
		free    uint64
		pid     int
		manager bool
		level   diagnose.Level
		found   string
	}{
		{"a node starts well", 30 * mega, 0, false, diagnose.OK, "30 MiB free"},
		{"no room for a new manager", 23 * mega, 0, false, diagnose.Fail, "a new manager needs 24"},
		{"a manager that has its log", 23 * mega, 0, true, diagnose.OK, "23 MiB free"},
		{"a full disk under a node", 0, 4242, true, diagnose.Warn, "0 MiB free"},
	} {
		files := map[string]string{}
		if tc.manager {
			files["state/swarm/raft/wal"] = ""
		}
		h := tree(t, Config{StateDir: "/state", NodePID: tc.pid}, files)
		if f := h.judgeSpace("/state", tc.free); f.Level != tc.level || !strings.Contains(f.Found, tc.found) {
			t.Errorf("%s: %+v", tc.name, f)
		}
	}
}

// The advice for a port in use must help: another address does not if a program listens
// at all addresses.
func TestFreePort(t *testing.T) {
	h := tree(t, Config{Addr: netip.MustParseAddr("192.0.2.1")}, nil)
	for _, tc := range []struct {
		port       uint16
		everywhere bool
		want       string
	}{
		{7946, false, "kill 7, or give the node another address: ovnd up --advertise-addr ADDR"},
		{7946, true, "kill 7, or run the node in a container"},
		{2377, true, "kill 7, or give the node another port: ovnd up --advertise-addr 192.0.2.1:2378"},
		{4789, true, "kill 7, or give a new swarm another port: ovnd up --data-path-port 4790"},
	} {
		if got := h.freePort(tc.port, owner{pid: 7, everywhere: tc.everywhere}); !strings.HasPrefix(got, tc.want) {
			t.Errorf("port %d: %s, want %s", tc.port, got, tc.want)
		}
	}
}

func TestAddressPool(t *testing.T) {
	for _, tc := range []struct {
		name, used string
		level      diagnose.Level
		found      string
		remedy     string
	}{
		{"none", "", diagnose.OK, "subnets from 10.0.0.0/8", ""},
		{"an office that the swarm never reaches", "10.77.0.0/16", diagnose.OK, "subnets from 10.0.0.0/8", ""},
		{"a cloud's", "10.0.1.0/24", diagnose.OK, "subnets from 10.128.0.0/9, because this machine has routes in 10.0.0.0/8", ""},
		{"a VPN", "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16", diagnose.OK, "subnets from 100.80.0.0/12", ""},
		{"all", "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10", diagnose.Warn, "in all ranges", "--default-addr-pool RANGE"},
	} {
		var used []netip.Prefix
		for s := range strings.FieldsSeq(tc.used) {
			used = append(used, netip.MustParsePrefix(s))
		}
		wantFinding(t, judgePool(used), tc.level, tc.found, tc.remedy)
	}
}

func TestClock(t *testing.T) {
	now := time.Date(2026, 11, 1, 12, 0, 0, 0, time.UTC)
	h := tree(t, Config{Built: now.Add(-time.Hour)}, nil)
	wantFinding(t, h.judgeClock(now, true, nil), diagnose.OK, "2026-11-01T12:00:00Z, synchronised", "")
	wantFinding(t, h.judgeClock(now, false, nil), diagnose.Warn, "not synchronised", h.synchronise())
	wantFinding(t, h.judgeClock(now, false, unix.EPERM), diagnose.OK, "the kernel does not say", "")
	wantFinding(t, h.judgeClock(now.Add(-2*time.Hour), true, nil), diagnose.Fail, "before this program was built", h.synchronise())

	cert := &x509.Certificate{NotBefore: now.Add(-time.Hour), NotAfter: now.Add(90 * 24 * time.Hour)}
	wantFinding(t, judgeCertificate("clock", "set it", cert, now), diagnose.OK, "90 more days", "")
	wantFinding(t, judgeCertificate("clock", "set it", cert, now.Add(-3*time.Hour)), diagnose.Fail, "at least 2h0m0s ahead", "set it")
	wantFinding(t, judgeCertificate("clock", "set it", cert, now.Add(100*24*time.Hour)), diagnose.Fail, "expired 240h0m0s ago", "set it")
}

func TestAppArmorRemedy(t *testing.T) {
	const name = "home.j_rg_s.my__.ovnd"
	want := "echo 'abi <abi/4.0>, profile " + name + " /home/j??rg?s/my??/ovnd flags=(unconfined) { userns, }' | " +
		"sudo tee /etc/apparmor.d/" + name + " && sudo apparmor_parser -r /etc/apparmor.d/" + name
	if got := appArmorRemedy("/home/jörg's/my */ovnd"); got != want {
		t.Errorf("%s\nwant %s", got, want)
	}
}
