package allowance

import (
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"
)

// This file explains what the container around ovnd forbids, and names the least setting that allows it.

// ErrMaskedProc means that containers run here, but only without PID namespaces. The kernel refuses a new /proc while
// mounts cover parts of the current one, because the new one would show those parts.
var ErrMaskedProc = errors.New(maskedProc)

// Texts for the messages about such containers.
const (
	maskedProc = "parts of /proc are masked here, so containers cannot have their own PID namespaces"
	// SharedPIDs is the consequence of ErrMaskedProc.
	SharedPIDs = "containers can see all processes of this job or pod, because parts of /proc are masked"
	// NeedsConsent is ErrMaskedProc with its remedy.
	NeedsConsent = maskedProc + `. If you accept that containers see all processes of this job or pod, restart the node with "ovnd down" and "ovnd up --shared-pids"`
	// StillWorks names the features that need no namespaces.
	StillWorks = "Guests, forwards, proxies and programs of this machine still work"
)

// A Consent says which containers a node may run in spite of ErrMaskedProc.
type Consent int

// The values of Consent.
const (
	ForNone Consent = iota
	ForOwn          // the containers and builds of the node's user, but no tasks of a swarm
	ForAll
)

// RefusesTasks reports whether a node has to refuse a swarm's containers, given whether they would share its PIDs.
func (c Consent) RefusesTasks(sharedPIDs bool) bool { return sharedPIDs && c != ForAll }

// WhyDenied returns the restrictions of this process that can deny user namespaces or mounts in them, and the
// settings that lift those. Both are empty if it has none. proc is /proc.
func WhyDenied(proc fs.FS) (cause, remedy string) {
	causes, options, fields := profiles(proc)
	switch {
	case len(causes) > 0:
		return "user namespaces, or mounts in them, are denied by " + strings.Join(causes, " and "), settings(
			"--security-opt "+strings.Join(options, " --security-opt "), strings.Join(fields, ", "),
			`security_opt = ["`+strings.ReplaceAll(strings.Join(options, `", "`), "=", ":")+`"]`)
	case isRootWithoutSetfcap(proc):
		return "root needs the capability SETFCAP to create a user namespace",
			"run as another user, or add it. " + settings("--cap-add SETFCAP", "capabilities: {add: [SETFCAP]}", `cap_add = ["SETFCAP"]`)
	}
	return "", ""
}

func settings(docker, kubernetes, gitlab string) string {
	return fmt.Sprintf("Docker: %s; Kubernetes: securityContext: {%s}; GitLab: %s under [runners.docker]", docker, kubernetes, gitlab)
}

// profiles names the security profiles of this process. For each it returns the value of --security-opt and the field
// of securityContext that remove it.
func profiles(proc fs.FS) (names, options, fields []string) {
	add := func(name, option, field string) {
		names, options, fields = append(names, name), append(options, option), append(fields, field)
	}
	if Status(proc, "Seccomp") == "2" {
		add("a seccomp profile", "seccomp=unconfined", "seccompProfile: {type: Unconfined}")
	}
	label := read(proc, "self/attr/current")
	// Ubuntu moves a process to unprivileged_userns when it creates a user namespace. That is no container's profile.
	if name, _, ok := strings.Cut(label, " (enforce)"); ok && name != "unprivileged_userns" {
		add("the AppArmor profile "+name, "apparmor=unconfined", "appArmorProfile: {type: Unconfined}")
	}
	if strings.Contains(label, ":container_t:") {
		add("the SELinux type container_t", "label=disable", "seLinuxOptions: {type: spc_t}")
	}
	return names, options, fields
}

// isRootWithoutSetfcap reports whether Linux 5.12 and later refuse to map this process's user: see user_namespaces(7).
func isRootWithoutSetfcap(proc fs.FS) bool {
	const setfcap = 1 << 31
	caps, err := strconv.ParseUint(Status(proc, "CapEff"), 16, 64)
	return Status(proc, "Uid") == "0" && err == nil && caps&setfcap == 0
}

// Status returns the first value of a line of /proc/self/status, or "". proc is the directory /proc.
func Status(proc fs.FS, name string) (value string) {
	_, rest, _ := strings.Cut("\n"+read(proc, "self/status"), "\n"+name+":")
	_, _ = fmt.Sscan(rest, &value) // empty if the line is missing
	return value
}

func read(proc fs.FS, name string) string {
	text, _ := fs.ReadFile(proc, name) // a kernel without the feature lacks its file
	return string(text)
}
