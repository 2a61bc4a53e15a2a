//go:build linux

package doctor

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"

	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/proc/allowance"
)

const mega = 1 << 20

// system checks kernel, container, CPUs, memory, open files and disk.
func (h *host) system(context.Context) []diagnose.Finding {
	var uts unix.Utsname
	_ = unix.Uname(&uts) // fails only for a bad pointer
	findings := []diagnose.Finding{
		kernel(unix.ByteSliceToString(uts.Release[:])),
		h.confinement(),
		h.processors(),
		h.memory(),
		h.openFiles(),
		h.limits(),
		ciphers(),
	}
	if h.cfg.StateDir != "" {
		findings = append(findings, h.stateDir())
	}
	return findings
}

// kernel evaluates a release as returned by uname(2).
func kernel(release string) diagnose.Finding {
	major, minor := version(release)
	name := fmt.Sprintf("Linux %s on %s", release, runtime.GOARCH)
	switch {
	case major == 0:
		return warn("kernel", "", "%s: cannot read the version", name)
	case older(major, minor, 4, 18):
		return fail("kernel", "install Linux 5.10 or later", "%s has no UDP_SEGMENT (4.18)", name)
	case older(major, minor, 5, 10):
		return warn("kernel", "install Linux 6.2 or later", "%s is older than any kernel that ovnd has run on (5.10)", name)
	case older(major, minor, 5, 11):
		return warn("kernel", "install Linux 6.2 or later", "%s has no overlay mounts for users (5.11): each container and each step of a build copies its image", name)
	case older(major, minor, 6, 2):
		return warn("kernel", "install Linux 6.2 or later", "%s has no UDP segmentation offload on TUN (6.2): UDP goes packet by packet", name)
	}
	return ok("kernel", "%s", name)
}

func version(release string) (major, minor int) {
	// The rest, "44-generic", is the distribution's.
	if _, err := fmt.Sscanf(release, "%d.%d", &major, &minor); err != nil {
		return 0, 0
	}
	return major, minor
}

func older(major, minor, thanMajor, thanMinor int) bool {
	return cmp.Or(cmp.Compare(major, thanMajor), cmp.Compare(minor, thanMinor)) < 0
}

// confinement reports the container, user and seccomp filter, which explain other
// findings.
func (h *host) confinement() diagnose.Finding {
	user := fmt.Sprintf("user %d", os.Geteuid())
	if h.capable(unix.CAP_NET_ADMIN) {
		user += " with CAP_NET_ADMIN"
	}
	if h.container == "" {
		return ok("machine", "no container, %s", user)
	}
	filter := "no seccomp filter"
	if allowance.Status(h.proc(), "Seccomp") == "2" {
		filter = "a seccomp filter"
	}
	return ok("machine", "a container of %s with %s, %s", h.container, filter, user)
}

// capable reports whether this process has a capability, capabilities(7).
func (h *host) capable(capability int) bool {
	caps, err := strconv.ParseUint(allowance.Status(h.proc(), "CapEff"), 16, 64)
	return err == nil && caps&(1<<capability) != 0
}

// CPUs checks how many CPUs this process may use, by its affinity and the
// quota of its control group.
func (h *host) processors() diagnose.Finding {
	quota := allowance.ReadCPUQuota(h.read)
	if quota >= float64(runtime.NumCPU()) {
		return ok("processors", "%d", runtime.NumCPU())
	}
	found := fmt.Sprintf("%d, of which the control group allows %.4g", runtime.NumCPU(), quota)
	if quota < 0.5 {
		return warn("processors", "raise the limit (docker run --cpus 1)", "%s: packets wait for the next period when the quota is used up", found)
	}
	return ok("processors", "%s", found)
}

// Memory of an idle node, and of one with a few tasks, in bytes.
const (
	leastMemory = 64 * mega
	fairMemory  = 256 * mega
)

func (h *host) memory() diagnose.Finding {
	size, byGroup, err := allowance.ReadMemory(h.read)
	if err != nil {
		return warn("memory", "", "its size cannot be read: %v", err)
	}
	by := "the machine has"
	if byGroup {
		by = "the control group allows"
	}
	found := fmt.Sprintf("%s %d MiB", by, size/mega)
	const remedy = "raise the limit (docker run --memory 256m)"
	switch {
	case size < leastMemory:
		return fail("memory", remedy, "%s: a node needs %d MiB", found, leastMemory/mega)
	case size < fairMemory:
		return warn("memory", remedy, "%s: enough for only a few connections", found)
	}
	return ok("memory", "%s", found)
}

// fairFiles is the limit of open files at which a node serves about 1,400 proxied connections, and amplyFiles is the limit
// that the remedy advises.
const (
	fairFiles  = 4096
	amplyFiles = 65536
)

func (h *host) openFiles() diagnose.Finding {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return warn("open files", "", "their limit cannot be read: %v", err)
	}
	if limit.Max < fairFiles {
		return warn("open files", fmt.Sprintf("raise the hard limit (ulimit -Hn %d, docker run --ulimit nofile=%d)", amplyFiles, amplyFiles),
			"a process may have %d: each proxied connection needs two, and a node refuses connections beyond the limit", limit.Max)
	}
	return ok("open files", "a process may have %d", limit.Max)
}

// ciphers reports which instructions encrypted networks can use.
func ciphers() diagnose.Finding {
	aes, vectors := cpu.X86.HasAES && cpu.X86.HasPCLMULQDQ, cpu.X86.HasAVX2
	if runtime.GOARCH == "arm64" {
		aes, vectors = cpu.ARM64.HasAES && cpu.ARM64.HasPMULL, cpu.ARM64.HasASIMD
	}
	switch {
	case aes:
		return ok("ciphers", "AES in hardware: encrypted networks use AES-256-GCM with peers that have it too, and ChaCha20-Poly1305 with others")
	case vectors:
		return ok("ciphers", "no AES in hardware: encrypted networks use ChaCha20-Poly1305, with vector instructions")
	}
	return warn("ciphers", "", "neither AES nor AVX2 in hardware: encrypted networks are slow")
}

const (
	// raftSpace is the disk space in bytes that a new manager needs, as package
	// cluster checks it at the start. A node that was a manager has it already.
	raftSpace = 24 * mega
	// fairSpace leaves room for the log file, which has two parts of 8 MiB.
	fairSpace = 16 * mega
)

func (h *host) stateDir() diagnose.Finding {
	dir := h.cfg.StateDir
	for !h.exists(dir) && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
	}
	const remedy = "choose another directory with --state-dir"
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return fail("state directory", remedy, "%s: %v", dir, err)
	}
	free := fs.Bavail * uint64(fs.Bsize)
	if err := unix.Access(dir, unix.W_OK|unix.X_OK); err != nil {
		return fail("state directory", remedy, "%s: this user may not write to %s: %v", h.cfg.StateDir, dir, err)
	}
	return h.judgeSpace(dir, free)
}

// judgeSpace evaluates the free space of the state directory, in bytes.
func (h *host) judgeSpace(dir string, free uint64) diagnose.Finding {
	manager := h.exists(filepath.Join(h.cfg.StateDir, "swarm", "raft"))
	switch {
	case free < raftSpace && !manager && h.cfg.NodePID == 0:
		return fail("state directory", "free space there, or choose another directory with --state-dir",
			"%s has %d MiB free: a new manager needs %d MiB", dir, free/mega, raftSpace/mega)
	case free < fairSpace:
		return warn("state directory", "free space there", "%s has %d MiB free: changes of the swarm and log lines may be lost", dir, free/mega)
	}
	return ok("state directory", "%s has %d MiB free", dir, free/mega)
}
