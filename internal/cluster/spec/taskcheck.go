package spec

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/sys/signal"

	"github.com/ovnd/ovnd/internal/model"
)

// A refusal is a field of a task's spec that ovnd does not support.
type refusal struct {
	set    bool
	flag   string
	remedy string
}

var errNoContainer = errors.New("this service has no container to run: plugins and other runtimes need Docker nodes")

// checkTaskSpec refuses options that this node would have to ignore. The error lists
// all of them. A manager calls it before it creates a service, and a node for each new
// task, because a Docker manager may have created it.
func checkTaskSpec(t *swarmapi.TaskSpec) error {
	c := t.GetContainer()
	if c == nil {
		return errNoContainer
	}
	var p problems
	refusals := append(resourceRefusals(t, c), privilegeRefusals(c)...)
	if !isPinned(c.Image) {
		refusals = append(refusals, programRefusals(c)...)
	}
	for _, r := range refusals {
		if r.set {
			p.addf("%s is not supported: %s", r.flag, r.remedy)
		}
	}
	for i := range c.Mounts {
		p.add(checkMount(&c.Mounts[i], isPinned(c.Image)))
	}
	p.add(checkFiles(c))
	p.add(checkHealth(c.Healthcheck))
	if _, err := signal.ParseSignal(c.StopSignal); err != nil && c.StopSignal != "" {
		p.addf("--stop-signal %s: choose one that kill -l lists", c.StopSignal)
	}
	_, err := logLimits(t.LogDriver)
	p.add(err)
	return p.err()
}

func resourceRefusals(t *swarmapi.TaskSpec, c *swarmapi.ContainerSpec) []refusal {
	r := t.Resources
	return []refusal{
		{r != nil && r.MemorySwappiness != nil, "--memory-swappiness", "a task cannot change the machine's swapping; leave it out"},
		{c.OomScoreAdj < 0, "--oom-score-adj below 0", "only root may protect processes from the kernel when memory is short; leave it out"},
	}
}

func privilegeRefusals(c *swarmapi.ContainerSpec) []refusal {
	p := c.Privileges
	if p == nil {
		p = &swarmapi.Privileges{}
	}
	selinux := p.SELinuxContext
	return []refusal{
		{!areOwnSysctls(c.Sysctls), "--sysctl", "a task can set only " + model.OwnSysctls + "; root sets the others for the whole machine; leave them out"},
		{c.Isolation != swarmapi.ContainerIsolationDefault, "--isolation", "it is for Windows; leave it out"},
		{p.CredentialSpec != nil, "--credential-spec", "it is for Windows; leave it out"},
		{selinux != nil && selinux.User+selinux.Role+selinux.Type+selinux.Level != "", "Privileges.SELinuxContext", "tasks have no SELinux label of their own; leave it out"},
		{p.Seccomp != nil && p.Seccomp.Mode == swarmapi.Privileges_SeccompOpts_CUSTOM && !json.Valid(p.Seccomp.Profile), "Privileges.Seccomp.Profile", "it is not valid JSON; give a profile in Docker's format"},
	}
}

// programRefusals returns the options that only container images support.
func programRefusals(c *swarmapi.ContainerSpec) []refusal {
	seccomp := c.Privileges != nil && c.Privileges.Seccomp != nil && c.Privileges.Seccomp.Mode != swarmapi.Privileges_SeccompOpts_DEFAULT
	return []refusal{
		{len(c.CapabilityAdd) > 0, "--cap-add", "a program runs as the node's user, without capabilities; leave it out"},
		{c.ReadOnly, "--read-only", "a program sees the files of its node; leave it out, and protect directories with --mount …,readonly"},
		{len(c.Groups) > 0, "--group", "a program has its user's groups; leave it out"},
		{c.OomScoreAdj != 0, "--oom-score-adj", "it is for container images; leave it out"},
		{slices.ContainsFunc(slices.Collect(maps.Keys(c.Sysctls)), model.IsIPCSysctl), "--sysctl", "a program shares the machine's IPC, so it can set only net.*; leave the others out"},
		{seccomp, "Privileges.Seccomp", "it is for container images; leave it out"},
	}
}

// areOwnSysctls reports whether all settings belong to a container's namespaces.
func areOwnSysctls(sysctls map[string]string) bool {
	for name := range sysctls {
		if !model.IsOwnSysctl(name) {
			return false
		}
	}
	return true
}

// checkMount refuses all mounts except plain binds and, for container images, volumes
// of the node and tmpfs.
func checkMount(m *swarmapi.Mount, container bool) error {
	managed := m.Type == swarmapi.MountTypeTmpfs || m.Type == swarmapi.MountTypeVolume
	switch {
	case container && isPath(m.Target) && managed:
		return errors.Join(checkVolume(m), checkTmpfs(m))
	case !isPath(m.Target):
		return fmt.Errorf("invalid mount target, must be an absolute path: %s", m.Target)
	case m.Type == swarmapi.MountTypeBind && !isPath(m.Source):
		return fmt.Errorf("invalid bind mount source, must be an absolute path: %s", m.Source)
	case m.Type == swarmapi.MountTypeTmpfs:
		return fmt.Errorf("--mount type=tmpfs,target=%s is not supported: /tmp and /run of a task are private already; leave it out", m.Target)
	case m.Type != swarmapi.MountTypeBind:
		return fmt.Errorf("--mount target=%s is not supported: only container images can have volumes; use type=bind with a directory that each node has", m.Target)
	}
	b := m.BindOptions
	switch {
	case b == nil:
		return nil
	case b.Propagation != swarmapi.MountPropagationRPrivate:
		return fmt.Errorf("--mount target=%s,bind-propagation is not supported: mounts of a task are always private (rprivate); leave bind-propagation out", m.Target)
	case b.NonRecursive || b.CreateMountpoint || b.ReadOnlyNonRecursive || b.ReadOnlyForceRecursive:
		return fmt.Errorf("--mount target=%s: the only supported bind option is readonly; leave the others out", m.Target)
	}
	return nil
}

// checkVolume refuses volumes that the node cannot make.
func checkVolume(m *swarmapi.Mount) error {
	o := m.VolumeOptions
	if o == nil {
		return nil
	}
	if o.Subpath != "" && !filepath.IsLocal(o.Subpath) {
		return fmt.Errorf("--mount target=%s,volume-subpath=%s: want a relative path inside the volume", m.Target, o.Subpath)
	}
	d := o.DriverConfig
	if d == nil {
		return nil
	}
	if d.Name != "" && d.Name != "local" {
		return fmt.Errorf("--mount target=%s,volume-driver=%s is not supported: only local volumes are supported; leave volume-driver out", m.Target, d.Name)
	}
	if _, err := LocalVolume(d.Options); err != nil {
		return fmt.Errorf("--mount target=%s: %w", m.Target, err)
	}
	return nil
}

// checkTmpfs refuses tmpfs options that would be ignored.
func checkTmpfs(m *swarmapi.Mount) error {
	if m.TmpfsOptions == nil {
		return nil
	}
	for _, o := range tmpfsOptions(m.TmpfsOptions) {
		if err := new(model.TaskMount).SetTmpfs(o); err != nil {
			return fmt.Errorf("--mount type=tmpfs,target=%s: %w", m.Target, err)
		}
	}
	return nil
}

// tmpfsOptions returns the options in the syntax of mount(8). Moby stores them in JSON,
// as a list of names with their values.
func tmpfsOptions(o *swarmapi.Mount_TmpfsOptions) (options []string) {
	var list [][]string
	if err := json.Unmarshal([]byte(o.Options), &list); err != nil {
		return strings.Fields(o.Options)
	}
	for _, option := range list {
		options = append(options, strings.Join(option, "="))
	}
	return options
}

// checkFiles refuses secrets and configs without a target, and owners that are given by
// name. A program has the user's /tmp, in which no file must appear.
func checkFiles(c *swarmapi.ContainerSpec) error {
	pinned := isPinned(c.Image)
	check := func(flag, name string, f *swarmapi.FileTarget) error {
		if f == nil {
			return fmt.Errorf("%s %s without a file is not supported: give it a target", flag, name)
		}
		if !pinned && strings.HasPrefix(path.Clean(f.Name)+"/", "/tmp/") {
			return fmt.Errorf("%s %s: target %s is in /tmp, which is shared with the host: choose another target", flag, name, f.Name)
		}
		if _, err := fileOwner(f.UID); err != nil {
			return fmt.Errorf("%s %s: uid %w", flag, name, err)
		}
		if _, err := fileOwner(f.GID); err != nil {
			return fmt.Errorf("%s %s: gid %w", flag, name, err)
		}
		return nil
	}
	var p problems
	for _, s := range c.Secrets {
		p.add(check("--secret", s.SecretName, s.GetFile()))
	}
	for _, s := range c.Configs {
		p.add(check("--config", s.ConfigName, s.GetFile()))
	}
	return p.err()
}

func checkHealth(h *swarmapi.HealthConfig) error {
	if h == nil || len(h.Test) == 0 {
		return nil
	}
	switch form, args := h.Test[0], len(h.Test)-1; form {
	case "NONE":
		return nil
	case "CMD", "CMD-SHELL":
		if args > 0 {
			return nil
		}
	default:
		return fmt.Errorf("health check %q: want NONE, CMD or CMD-SHELL first", form)
	}
	return fmt.Errorf("health check %s: expected a command after it", h.Test[0])
}
