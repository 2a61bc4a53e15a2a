//go:build linux

package doctor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/proc/allowance"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

const tunPath = "/dev/net/tun"

// sandboxes checks the parts of a sandbox: TUN device, namespaces, and /proc and ports
// inside them.
func (h *host) sandboxes(ctx context.Context) []diagnose.Finding {
	t, err := try(ctx, allNamespaces)
	if h.cfg.Mode == Never {
		return []diagnose.Finding{ok("sandboxes", "not checked because of --tun never: programs are ordinary processes and use proxies"), h.containers(ctx, t, err)}
	}
	findings := []diagnose.Finding{h.tunDevice(), h.ids()}
	if errors.Is(err, errLate) {
		return append(findings, warn("sandboxes", tryAgain, "unknown: %v", err), h.containers(ctx, t, err))
	}
	inside, possible := h.namespaces(ctx, t, err)
	findings = append(findings, inside...)
	if h.container != "" && h.container != ovndContainer && h.capable(unix.CAP_NET_ADMIN) {
		findings = append(findings, h.ownNamespace())
	}
	switch {
	case possible && findings[0].Level == diagnose.OK:
		findings = append(findings, ok("sandboxes", "work: tasks and \"ovnd run\" have their own interfaces"))
	default:
		findings = append(findings, h.lack("sandboxes", "see above, or start the node without them: ovnd up --tun never",
			"cannot be created: programs have to be ordinary processes and use proxies"))
	}
	return append(findings, h.containers(ctx, t, err))
}

const tryAgain = "run \"ovnd doctor\" again"

// containers runs a container, unless t and err, the result of [try], show a missing requirement. A TUN device is not one.
func (h *host) containers(ctx context.Context, t trial, err error) diagnose.Finding {
	const cannot = "container images cannot run: "
	if err == nil && t.Mount != 0 {
		err = t.Mount
	}
	switch {
	case errors.Is(err, errLate):
		return warn("containers", tryAgain, "unknown: %v", err)
	case err != nil:
		found, remedy := h.whyNoNamespaces(err)
		return warn("containers", remedy, cannot+"%s. %s", found, allowance.StillWorks)
	case t.Veth != "" && t.TUN.Create|t.TUN.Open != 0:
		return warn("containers", h.onHost("sudo modprobe veth"), cannot+"there is no TUN device, and no veth pair can be created instead: %s", t.Veth)
	}
	switch err := sandbox.CheckContainersWith(ctx, h.cfg.Mode != Never && t.TUN.Create|t.TUN.Open == 0); {
	case err != nil && ctx.Err() != nil:
		return warn("containers", tryAgain, "unknown: %v", errLate)
	case errors.Is(err, allowance.ErrMaskedProc):
		return warn("containers", "to hide those processes: "+h.unmask(),
			`container images run under "ovnd test", "ovnd compose" and "ovnd up --shared-pids", but %s`, allowance.SharedPIDs)
	case err != nil:
		return warn("containers", "", cannot+"%s. %s", strings.ReplaceAll(err.Error(), "\n", "; "), allowance.StillWorks)
	}
	return ok("containers", "container images run")
}

// lack returns a finding about a missing part: a failure in mode Require, and a warning
// otherwise.
func (h *host) lack(check, remedy, format string, args ...any) diagnose.Finding {
	if h.cfg.Mode == Require {
		return fail(check, remedy, format, args...)
	}
	return warn(check, remedy, format, args...)
}

func (h *host) tunDevice() diagnose.Finding {
	path := filepath.Join(h.root, tunPath)
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err == nil {
		_ = unix.Close(fd) // nothing was written
		return ok("tun", "%s opens (mode %s)", tunPath, mode(path))
	}
	switch {
	case errors.Is(err, unix.ENOENT) && h.container != "", errors.Is(err, unix.EPERM):
		return h.lack("tun", h.passDevice(), "%s is not in this container: %v", tunPath, err)
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENODEV), errors.Is(err, unix.ENXIO):
		return h.lack("tun", h.onHost("sudo modprobe tun"), "%s: the kernel has not loaded its driver: %v", tunPath, err)
	case errors.Is(err, unix.EACCES):
		return h.lack("tun", h.onHost("sudo chmod 0666 %s", tunPath), "this user may not open %s (mode %s)", tunPath, mode(path))
	}
	return h.lack("tun", "", "%s does not open: %v", tunPath, err)
}

// passDevice returns the option that gives a container the device, or "" if there is none.
func (h *host) passDevice() string {
	switch h.container {
	case ovndContainer:
		return ""
	case "Kubernetes":
		return "mount the host's /dev/net/tun (hostPath, type CharDevice) into a privileged container, or use a device plugin"
	}
	return "start the container with --device " + tunPath
}

func mode(path string) string {
	st, err := os.Stat(path)
	if err != nil {
		return "unknown"
	}
	return fmt.Sprintf("%04o", st.Mode().Perm())
}

// ids reports the user and group of a sandbox, and whether containers get subordinate IDs too.
func (h *host) ids() diagnose.Finding {
	found := fmt.Sprintf("user %d, group %d", os.Geteuid(), os.Getegid())
	if s := strings.Join(strings.Fields(h.read("proc/self/uid_map")), " "); s != "" && s != "0 0 4294967295" {
		found += fmt.Sprintf(", in a user namespace that maps %q", s)
	}
	if _, err := container.FindIDs(); err != nil {
		return ok("ids", "%s: a sandbox maps only this user and group, without subordinate IDs (%v)", found, err)
	}
	return ok("ids", "%s: a sandbox maps this user and group, and a container also maps the user's subordinate IDs", found)
}

// namespaces checks the namespaces of a sandbox. t and err are the result of [try].
func (h *host) namespaces(ctx context.Context, t trial, err error) (findings []diagnose.Finding, possible bool) {
	pid := true
	if refused(err) {
		if less, lessErr := try(ctx, lessNamespaces); lessErr == nil {
			t, err, pid = less, nil, false
		}
	}
	if err != nil {
		found, remedy := h.whyNoNamespaces(err)
		return []diagnose.Finding{h.lack("namespaces", remedy, "%s", found)}, false
	}
	if t.Mount != 0 {
		// AppArmor allows the namespaces and denies everything in them.
		found, remedy := h.whyNoNamespaces(t.Mount)
		return []diagnose.Finding{h.lack("namespaces", remedy, "%s", found)}, false
	}
	if pid {
		findings = append(findings, ok("namespaces", "user, network, mount, PID and UTS namespaces work"))
	} else {
		findings = append(findings, warn("namespaces", "", "user, network, mount and UTS namespaces work, PID namespaces do not: commands see the host's processes"))
	}
	return append(findings, h.inside(t, pid)...), t.TUN.Create == 0 && t.TUN.Open == 0
}

// refused reports whether the kernel refuses to create namespaces.
func refused(err error) bool {
	_, ok := errors.AsType[unix.Errno](err)
	return ok
}

// inside evaluates /proc, low ports, NAT and the TUN device in a sandbox's namespaces.
func (h *host) inside(t trial, pid bool) []diagnose.Finding {
	var findings []diagnose.Finding
	switch {
	case t.Proc == 0 && pid:
		findings = append(findings, ok("proc", "/proc can be mounted inside"))
	case pid:
		findings = append(findings, warn("proc", h.unmask(), "/proc cannot be mounted inside (%v): commands share the host's process ids", t.Proc))
	}
	if t.Sys != 0 {
		findings = append(findings, warn("low ports inside", h.unmask(), "/proc/sys/net cannot be written to (%v): commands of \"ovnd run\" and \"ovnd test\" cannot listen on ports below 1024 or ping, and containers cannot set sysctls", t.Sys))
	}
	return append(findings, h.dnsPort(t), h.offloads("tun inside", t.TUN))
}

// dnsPort reports whether the resolver can leave port 53 to a task.
func (h *host) dnsPort(t trial) diagnose.Finding {
	const check = "port 53 inside"
	if t.NAT == "" {
		return ok(check, "a task can be a name server: NAT redirects 127.0.0.11:53 to ovnd's resolver")
	}
	return warn(check, h.onHost("sudo modprobe -a nf_tables nft_nat nft_chain_nat"),
		"the kernel offers no NAT inside (%s): ovnd's resolver listens on 127.0.0.11:53, so a name server in a task can listen on port 53 only on specific addresses, not on 0.0.0.0", t.NAT)
}

// unmask returns the option that lets a container mount /proc.
func (h *host) unmask() string {
	if h.container == "Kubernetes" {
		return "securityContext: {procMount: Unmasked} with hostUsers: false"
	}
	return "start the container with --security-opt systempaths=unconfined (GitLab: only privileged = true)"
}

// offloads evaluates the abilities of a TUN device.
func (h *host) offloads(check string, t tunTrial) diagnose.Finding {
	switch {
	case t.Open != 0:
		return h.lack(check, "", "no device: %s does not open (%v)", tunPath, t.Open)
	case t.Create != 0:
		return h.lack(check, "", "no device can be created: %v", t.Create)
	case !t.VnetHeader:
		return h.lack(check, "install Linux 5.10 or later", "TUN devices have no virtio_net_hdr")
	case !t.TSO:
		return warn(check, "", "TUN devices have no segmentation offload: throughput is much lower")
	case !t.USO:
		return warn(check, "install Linux 6.2 or later", "TUN devices have segmentation offload for TCP (TSO) but not for UDP (USO)")
	case t.Refuses:
		return warn(check, "install a newer kernel: 6.6.44 and some releases of mid-2024 have this fault", "the kernel refuses some super-packets: they are delivered one by one, which takes more CPU time")
	}
	return ok(check, "TUN devices have segmentation offload for TCP (TSO) and UDP (USO); %s", t.calls())
}

// calls reports whether one system call handles several packets.
func (t tunTrial) calls() string {
	switch t.Ring {
	case 0:
		return "one system call reads or writes several packets (io_uring)"
	case unix.EOPNOTSUPP:
		return "each packet takes a system call (io_uring handles several from Linux 6.4 on)"
	}
	return fmt.Sprintf("each packet takes a system call (io_uring: %v)", t.Ring)
}

// ownNamespace tries a TUN device in this process's namespace. A sidecar uses such a
// device if it shares the namespace with an application.
func (h *host) ownNamespace() diagnose.Finding {
	t := tryTUN("ovnd-doctor0")
	if t.Open == 0 && t.Create == 0 {
		return ok("tun here", "this container may create devices: an application beside a sidecar needs no proxy; %s", t.calls())
	}
	return warn("tun here", "start the container with --cap-add NET_ADMIN --device "+tunPath,
		"this container may not create devices (%v)", max(t.Open, t.Create))
}

// whyNoNamespaces returns the setting that forbids namespaces, and the remedy.
func (h *host) whyNoNamespaces(err error) (found, remedy string) {
	e, isErrno := errors.AsType[unix.Errno](err)
	denied := e == unix.EPERM || e == unix.EACCES
	cause, settings := allowance.WhyDenied(h.proc())
	switch {
	case !isErrno:
		return fmt.Sprintf("unknown: %v", err), ""
	case h.read("proc/sys/user/max_user_namespaces") == "0":
		return "user namespaces are switched off: user.max_user_namespaces is 0", h.sysctl("user.max_user_namespaces", "15000")
	case e == unix.ENOSPC || e == unix.EUSERS:
		return fmt.Sprintf("there are too many namespaces (%v)", e), h.sysctl("user.max_user_namespaces", "15000")
	case denied && h.read("proc/sys/kernel/unprivileged_userns_clone") == "0":
		return "only root may create user namespaces: kernel.unprivileged_userns_clone is 0", h.sysctl("kernel.unprivileged_userns_clone", "1")
	case denied && cause != "":
		return fmt.Sprintf("%s (%v)", cause, e), settings
	case denied && h.read("proc/sys/kernel/apparmor_restrict_unprivileged_userns") == "1":
		found = "AppArmor restricts user namespaces: kernel.apparmor_restrict_unprivileged_userns is 1"
		if h.container != "" {
			return found, h.sysctl("kernel.apparmor_restrict_unprivileged_userns", "0")
		}
		program, _ := os.Executable() // the trial has executed it
		return found, appArmorRemedy(program)
	case e == unix.EINVAL || e == unix.ENOSYS:
		return "the kernel was built without user, network, mount or UTS namespaces", ""
	}
	return fmt.Sprintf("user namespaces cannot be created: %v", e), ""
}
